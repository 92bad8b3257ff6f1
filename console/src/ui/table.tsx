import type { ComponentChildren } from "preact";

export interface Column<T> {
  label: string;
  cell: (row: T) => ComponentChildren;
  /**
   * "main" takes the remaining width, and "clip" does so on one line. "short" is for keys and names, which are cut off when the room
   * runs out, and "wrap" then takes a second line. "optional" is hidden on narrow screens.
   */
  kind?: "main" | "clip" | "short" | "wrap" | "number" | "optional" | "actions";
  hint?: string;
  /** The name of the order that the column's heading selects. The largest value comes first, unless ascending is set. */
  sort?: string;
  ascending?: boolean;
}

export interface Sorting {
  current: string;
  onSort: (sort: string) => void;
}

interface Props<T> {
  label: string;
  rows: T[];
  sorting?: Sorting;
  /** Columns that are false are omitted. */
  columns: (Column<T> | false)[];
  rowKey: (row: T) => string;
  selected?: string;
}

/** On a phone, each row becomes a block whose cells carry their own labels. */
export function Table<T>({ label, rows, sorting, columns, rowKey, selected }: Props<T>) {
  const shown = columns.filter((column) => column !== false);
  return (
    <div class="table">
      <table aria-label={label}>
        <thead>
          <tr>
            {shown.map((column) => (
              <Heading column={column} sorting={sorting} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)} class={rowKey(row) === selected ? "selected" : undefined}>
              {shown.map((column) => (
                <td class={column.kind} data-label={column.label}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Heading<T>({ column, sorting }: { column: Column<T>; sorting?: Sorting }) {
  const { label, kind, hint, sort, ascending } = column;
  const direction = ascending ? "ascending" : "descending";
  return (
    <th scope="col" class={kind} title={hint} aria-sort={sorting && sort === sorting.current ? direction : undefined}>
      {sorting && sort ? (
        <button type="button" class="sort" onClick={() => sorting.onSort(sort)}>
          {label}
        </button>
      ) : (
        label
      )}
    </th>
  );
}
