import { topicHref } from "../lib/router";
import { can } from "../lib/session";
import { hiddenName } from "../lib/topics";

/** Names a topic, and links to it if the caller may open it. */
export function TopicLink({ name }: { name: string }) {
  if (name === hiddenName) return "a topic outside your prefixes";
  return can("getTopic", name) ? <a href={topicHref(name)}>{name}</a> : name;
}
