// The caller's token and rights. The token is kept in sessionStorage, so it ends with the tab.
import type { Grant, Identity } from "../api/types";
import { Store } from "./store";

// Servers under different path prefixes of one origin must not receive each other's tokens.
const storageKey = `spillway-token:${location.pathname}`;

/** The identity is undefined until the server has responded, and null if the server asks for a token. */
export const identity = new Store<Identity | null | undefined>(undefined);

export const token = new Store(readSetting("sessionStorage", storageKey));
token.subscribe(() => writeSetting("sessionStorage", storageKey, token.value));

/** Stands for the topic in a question about at least one topic. */
export const someTopic = Symbol();

export type TopicName = string | typeof someTopic;

export const grantsOf = (caller?: Identity | null): Grant[] => caller?.grants ?? (caller ? [caller] : []);

function grantsFor(topic: TopicName): Grant[] {
  return grantsOf(identity.value).filter(
    ({ names = [], prefixes = [] }) =>
      topic === someTopic ||
      names.length + prefixes.length === 0 ||
      names.includes(topic) ||
      prefixes.some((prefix) => topic.startsWith(prefix)),
  );
}

/** Reports whether the caller may use the route with this operationId for a topic. */
export const can = (operation: string, topic: TopicName) => grantsFor(topic).some((grant) => grant.operations.includes(operation));

/** Reports whether the caller may discard, skip or dead-letter messages. The right operate permits their routes, but not these options. */
export const canRemoveMessages = (topic: string) => grantsFor(topic).some((grant) => grant.rights.includes("admin"));

type StorageName = "sessionStorage" | "localStorage";

export function readSetting(storage: StorageName, key: string): string {
  try {
    return window[storage].getItem(key) ?? "";
  } catch {
    return "";
  }
}

export function writeSetting(storage: StorageName, key: string, value: string) {
  try {
    if (value) window[storage].setItem(key, value);
    else window[storage].removeItem(key);
  } catch {
    // The browser blocks storage, so the setting lasts only until the page is reloaded.
  }
}
