// What the views need to know about a topic other than the one that they show.
import * as api from "../api/routes";
import type { Topic } from "../api/types";
import { interval, usePolling } from "./polling";
import { can } from "./session";

/** The server puts this in place of a name that the caller may not see. */
export const hiddenName = "_hidden";

/** Loads a topic, if the caller may see it. */
export function useTopic(name: string | undefined, every = interval.slow) {
  return usePolling([name], async () => (name && can("getTopic", name) ? api.getTopic(name) : null), every);
}

/** A fenced topic accepts only the messages of its exclusive writer. */
export const acceptsMessages = (topic: Topic) => topic.state === "open" && !topic.fence?.active;
