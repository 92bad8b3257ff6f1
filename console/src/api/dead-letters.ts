// Counts dead letters, which may take several requests.
import type { Query } from "./request";
import * as api from "./routes";
import type { DeadLetterReason } from "./types";

/** Merges the groups of up to that many pages, the most frequent first. The reason of each group is a pattern. */
export async function loadPatterns(topic: string, query: Query, pages: number) {
  const merged = new Map<string, DeadLetterReason>();
  let examined = 0;
  let cursor: string | undefined;
  for (let i = 0; i === 0 || (cursor && i < pages); i++) {
    const page = await api.listDeadLetterReasons(topic, { ...query, by_pattern: "true", cursor });
    // A message without a reason was sent to the topic directly, and is not a dead letter.
    for (const group of page.reasons.filter((each) => each.reason)) {
      const { messages, first_at, last_at } = merged.get(group.reason) ?? { ...group, messages: 0 };
      merged.set(group.reason, {
        reason: group.reason,
        messages: messages + group.messages,
        first_at: first_at.localeCompare(group.first_at) < 0 ? first_at : group.first_at,
        last_at: last_at.localeCompare(group.last_at) > 0 ? last_at : group.last_at,
      });
    }
    examined += page.examined;
    cursor = page.next_cursor;
  }
  const groups = [...merged.values()].sort((a, b) => b.messages - a.messages);
  return { groups, messages: groups.reduce((total, group) => total + group.messages, 0), examined, more: Boolean(cursor) };
}

/** Returns a value that changes when dead letters arrive or leave. It costs much less than reading them. */
export async function loadVersion(topic: string, subscription?: string) {
  const { messages, newest_at } = await api.getTopic(topic);
  const status = subscription ? (await api.getSubscription(topic, subscription)).status : undefined;
  return [messages.stored, newest_at, status && status.ready + status.in_flight + status.delayed];
}
