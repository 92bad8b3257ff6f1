// A listing of messages that grows page by page, and that keeps its extent when it is reloaded.
import { useMemo, useState } from "preact/hooks";
import type { Message, MessageList } from "../api/types";
import { interval, type Polled, usePolling } from "./polling";

/** When more messages are loaded, the first pages leave the list. */
const maxRows = 500;

type LoadPage = (cursor?: string) => Promise<MessageList>;

/** A page, with the cursor that it was requested with. */
type Page = MessageList & { cursor?: string };

const rowsOf = (pages: Page[]) => pages.flatMap((page) => page.messages);
const timeOf = (message?: Message) => Date.parse(message?.visible_at ?? "");

export const idOf = (message: Message) => message.id ?? message.delayed_id ?? "";

class Listing {
  private pages: Page[] = [];
  /** How far the user has extended the list: the number of pages, and the last message. */
  private extent: { pages: number; last?: Message } = { pages: 1 };
  wantsMore = false;

  constructor(private readonly newestFirst: boolean) {}

  async read(load: LoadPage): Promise<MessageList> {
    const cursor = this.wantsMore ? this.pages.at(-1)?.next_cursor : undefined;
    this.wantsMore = false;
    this.pages = cursor ? this.extended({ ...(await load(cursor)), cursor }) : await this.reread(load);
    const examined = this.pages.reduce((sum, page) => sum + (page.examined ?? 0), 0);
    return { messages: rowsOf(this.pages), examined, next_cursor: this.pages.at(-1)?.next_cursor };
  }

  private extended(page: Page): Page[] {
    const pages = [...this.pages, page];
    while (rowsOf(pages).length > maxRows) pages.shift();
    this.extent = { pages: pages.length, last: rowsOf(pages).at(-1) };
    return pages;
  }

  private async reread(load: LoadPage): Promise<Page[]> {
    const pages: Page[] = [];
    let cursor = this.pages[0]?.cursor;
    do {
      pages.push({ ...(await load(cursor)), cursor });
      cursor = pages.at(-1)?.next_cursor;
    } while (cursor && (pages.length < this.extent.pages || this.fallsShort(rowsOf(pages))));
    return pages;
  }

  /** Reports whether new messages have pushed the last one of the extent onto a further page. */
  private fallsShort(rows: Message[]): boolean {
    const { last } = this.extent;
    if (!last || rows.length >= 2 * maxRows || rows.some((row) => idOf(row) === idOf(last))) return false;
    return this.newestFirst ? timeOf(rows.at(-1)) >= timeOf(last) : timeOf(rows.at(-1)) <= timeOf(last);
  }
}

export interface Pages extends Polled<MessageList> {
  loadMore: () => void;
  busy: boolean;
}

/** Loads the first page as usePolling does, and further ones on request. Each update reads all of them again. */
export function useMessagePages(key: unknown[], load: LoadPage, { every = interval.never, newestFirst = false } = {}): Pages {
  const listing = useMemo(() => new Listing(newestFirst), [JSON.stringify(key)]);
  const [busy, setBusy] = useState(false);
  const loaded = usePolling(key, () => listing.read(load).finally(() => setBusy(listing.wantsMore)), every);

  function loadMore() {
    if (busy) return;
    listing.wantsMore = true;
    setBusy(true);
    loaded.reload();
  }
  return { ...loaded, loadMore, busy };
}
