import type { InputHTMLAttributes } from "preact";
import { useId, useState } from "preact/hooks";
import { zoneName } from "../lib/format";
import { Button, IconButton } from "./controls";

interface Binding {
  value: string;
  onValue: (value: string) => void;
}

/** Holds the text of a form's fields. The second result gives the props that connect a field. */
export function useFields<K extends string>(initial: Record<K, string>): [Record<K, string>, (name: K) => Binding] {
  const [values, setValues] = useState(initial);
  return [values, (name) => ({ value: values[name], onValue: (value) => setValues((old) => ({ ...old, [name]: value })) })];
}

export const optionalNumber = (text: string) => (text === "" ? undefined : Number(text));

interface FieldProps
  extends Binding,
    Pick<InputHTMLAttributes, "required" | "placeholder" | "min" | "max" | "step" | "pattern" | "disabled"> {
  label: string;
  hint?: string;
  type?: "text" | "number" | "password" | "datetime-local" | "multiline";
  /** Makes the field a menu of these labels and values. */
  options?: Record<string, string>;
}

export function Field({ label, hint, type = "text", options, onValue, ...rest }: FieldProps) {
  const id = useId();
  const props = {
    id,
    "aria-describedby": hint && `${id}-hint`,
    onInput: (event: Event) => onValue((event.currentTarget as HTMLInputElement).value),
    ...rest,
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {type === "datetime-local" && <span class="hint zone">{zoneName(rest.value || undefined)}</span>}
      {options ? (
        <select {...props}>
          {Object.entries(options).map(([text, value]) => (
            <option value={value}>{text}</option>
          ))}
        </select>
      ) : type === "multiline" ? (
        <textarea rows={7} spellcheck={false} {...props} />
      ) : (
        // Preact pairs each type with its roles, and so accepts no union of types.
        <input type={type as "text"} autocomplete="off" autocapitalize="off" spellcheck={false} {...props} />
      )}
      {hint && (
        <p class="hint" id={`${id}-hint`}>
          {hint}
        </p>
      )}
    </div>
  );
}

export type HeaderRow = [name: string, value: string];

const lineBreak = /\r\n?|\n/g;

/** An input would drop line breaks. A text area turns them all into line feeds, so it can restore only one kind. */
function HeaderValue({ label, value, onValue }: Binding & { label: string }) {
  const lines = value.split(lineBreak);
  const [kind = "\n", otherKind] = new Set(value.match(lineBreak));
  return (
    <textarea
      aria-label={label}
      placeholder="Value"
      rows={Math.min(lines.length, 5)}
      spellcheck={false}
      readOnly={otherKind !== undefined}
      title={otherKind && "This value mixes kinds of line breaks, so it can only be kept or removed."}
      value={lines.join("\n")}
      onInput={(event) => onValue(event.currentTarget.value.replaceAll("\n", kind))}
    />
  );
}

export function HeaderFields({ rows, onRows }: { rows: HeaderRow[]; onRows: (rows: HeaderRow[]) => void }) {
  return (
    <fieldset class="stack tight">
      <legend>Headers</legend>
      {rows.map(([name, value], i) => (
        <div class="header-row">
          <input
            aria-label={`Name of header ${i + 1}`}
            placeholder="Name"
            required
            value={name}
            onInput={(event) => onRows(rows.with(i, [event.currentTarget.value, value]))}
          />
          <HeaderValue label={`Value of header ${i + 1}`} value={value} onValue={(edited) => onRows(rows.with(i, [name, edited]))} />
          <IconButton icon="close" label={`Remove header ${i + 1}`} onClick={() => onRows(rows.toSpliced(i, 1))} />
        </div>
      ))}
      <div>
        <Button small icon="plus" onClick={() => onRows([...rows, ["", ""]])}>
          Add header
        </Button>
      </div>
    </fieldset>
  );
}
