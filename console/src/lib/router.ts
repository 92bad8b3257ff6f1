// Keeps the current view in the URL's fragment, as in #/topics/orders/messages?key=c42.
import { type Query, queryString } from "../api/request";
import { queueSubscription } from "../api/routes";
import { token } from "./session";
import { Store, useStore } from "./store";

export interface Route {
  path: string[];
  query: Record<string, string | undefined>;
}

function readRoute(): Route {
  // `spillway console` passes its secret in the fragment. It must not stay in the address bar or in the history.
  const secret = new URLSearchParams(location.hash.slice(1)).get("secret");
  if (secret && location.hash.startsWith("#secret=")) {
    history.replaceState(null, "", "#/");
    token.set(secret);
  }
  const [, path = "", query = ""] = /^#?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  // Names contain no characters that need escaping, so the path is not decoded.
  return { path: path.split("/").filter(Boolean), query: Object.fromEntries(new URLSearchParams(query)) };
}

export const route = new Store(readRoute());
addEventListener("hashchange", () => route.set(readRoute()));

export const useRoute = () => useStore(route);

/** Opens a view. With replace, the current view leaves no entry in the history. */
export function navigate(href: string, replace = false) {
  history[replace ? "replaceState" : "pushState"](null, "", href);
  route.set(readRoute());
}

/** The URL of the current view with some parameters changed. An undefined value removes a parameter. */
export const withQuery = (changes: Query) => `#/${route.value.path.join("/")}${queryString({ ...route.value.query, ...changes })}`;

export const topicHref = (topic: string, tab = "", query?: Query) =>
  `#/topics/${encodeURIComponent(topic)}${tab && `/${tab}`}${queryString(query)}`;

export const jobQueueHref = (queue: string, tab = "", query?: Query) =>
  `#/job-queues/${encodeURIComponent(queue)}${tab && `/${tab}`}${queryString(query)}`;

export function subscriptionHref(topic: string, name: string, tab = ""): string {
  const base =
    name === queueSubscription ? `#/queues/${encodeURIComponent(topic)}` : topicHref(topic, `subscriptions/${encodeURIComponent(name)}`);
  return tab ? `${base}/${tab}` : base;
}
