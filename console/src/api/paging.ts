// Listings that may take several requests.
import type { Query } from "./request";
import * as api from "./routes";
import type { MessageList, Segment } from "./types";

/** Lists a topic's segments. If one page cannot hold them, the list has all open segments but only some sealed ones. */
export async function loadSegments(topic: string): Promise<{ segments: Segment[]; partial: boolean }> {
  const page = await api.listSegments(topic, { limit: 1000 });
  if (!page.next_cursor) return { segments: page.segments, partial: false };
  const open = await api.listSegments(topic, { limit: 1000, state: "open" });
  return { segments: [...page.segments.filter((segment) => segment.sealed_at), ...open.segments], partial: true };
}

const maxEmptyPages = 10;

/** Returns the next page that has messages. A page is empty if all messages that the server has read for it have expired. */
export async function peekPastExpired(topic: string, query: Query): Promise<MessageList> {
  let page = await api.peek(topic, query);
  for (let i = 1; i < maxEmptyPages && page.messages.length === 0 && page.next_cursor; i++) {
    page = await api.peek(topic, { ...query, cursor: page.next_cursor });
  }
  return page;
}
