// The claimed messages that have not started yet.
import type { Claim } from "./claims.js";

/** The unstarted messages of one claim response that must be handled in order. Without ordering, each message is a group. */
export type Group = {
  key?: string;
  claims: Claim[];
  claimedAt: number;
  /** The ID of the group's message whose handler is running. */
  runningId?: string;
};

/** Hands out groups so that at most one message of a key runs at a time. */
export class Backlog {
  /** The groups that wait only for a slot. */
  #ready: Group[] = [];
  /**
   * The groups of each key, of which the first is ready or running. A key has several if it arrives again after a lost claim,
   * while its cancelled handler is still running.
   */
  readonly #byKey = new Map<string, Group[]>();

  /** The group of each key that is between `next` and `finish`. */
  readonly #started = new Map<string, Group>();

  constructor(readonly isOrdered: boolean) {}

  get hasReady(): boolean {
    return this.#ready.length > 0;
  }

  /** The number of messages. */
  get size(): number {
    return this.#allGroups().reduce((sum, group) => sum + group.claims.length, 0);
  }

  /** Adds the messages of a claim response, and returns the earlier ones that it shows to be outdated. */
  add(claims: Claim[], claimedAt: number): Claim[] {
    const outdated: Claim[] = [];
    const added = new Map<string, Group>();
    for (const claim of claims) {
      const { key: text, key_base64 } = claim.entry;
      if (!this.isOrdered || !(text || key_base64)) {
        this.#ready.push({ key: undefined, claims: [claim], claimedAt });
        continue;
      }
      const key = `${text}/${key_base64}`;
      if (!added.has(key)) outdated.push(...this.#freeKey(key, claim));
      const group = added.get(key) ?? this.#addGroup(key, claimedAt);
      group.claims.push(claim);
      added.set(key, group);
    }
    // A message that runs alone goes first. Otherwise one that starts before it could crash or block the process during its last delivery.
    const first = claims.some((claim) => claim.entry.run_alone) ? this.#ready.findIndex((group) => group.claims[0]?.entry.run_alone) : -1;
    if (first > 0) this.#ready.unshift(...this.#ready.splice(first, 1));
    return outdated;
  }

  /** Returns the next ready group. Its key is busy until the caller passes the group to `finish`. */
  next(): Group | undefined {
    const group = this.#ready.shift();
    if (group?.key !== undefined) this.#started.set(group.key, group);
    return group;
  }

  /** Makes the next message of the group's key ready. */
  finish(group: Group): void {
    if (group.key === undefined) return;
    this.#started.delete(group.key);
    const remaining = this.#byKey.get(group.key)?.filter(({ claims }) => claims.length > 0) ?? [];
    if (remaining[0]) {
      this.#byKey.set(group.key, remaining);
      this.#ready.unshift(remaining[0]);
    } else {
      this.#byKey.delete(group.key);
    }
  }

  /** Removes the ready groups that were claimed by `cutoff`, except those that begin within the first `keep` messages. */
  removeReady(cutoff: number, keep: number): Claim[] {
    const kept: Group[] = [];
    const stale: Group[] = [];
    let position = 0;
    for (const group of this.#ready) {
      if (position < keep || group.claimedAt > cutoff) kept.push(group);
      else stale.push(group);
      position += group.claims.length;
    }
    this.#ready = kept;
    const claims = removeClaims(stale);
    for (const group of stale) this.finish(group);
    return claims;
  }

  /** Removes the messages that wait for the running handler of `key` and were claimed by `cutoff`. */
  removeFollowers(key: string, cutoff: number): Claim[] {
    const groups = this.#byKey.get(key) ?? [];
    this.#byKey.set(key, groups.filter((group) => group.claimedAt > cutoff));
    return removeClaims(groups.filter((group) => group.claimedAt <= cutoff));
  }

  /** Removes all messages. The keys of running handlers stay busy. */
  removeAll(): Claim[] {
    const claims = removeClaims(this.#allGroups());
    for (const group of this.#ready.splice(0)) this.finish(group);
    return claims;
  }

  /**
   * The server delivers a key again only when its earlier claims have ended. If its `first` message follows the running one, an operator
   * has removed that, so its handler no longer holds the key. This returns the messages that were waiting for that handler.
   */
  #freeKey(key: string, first: Claim): Claim[] {
    const running = this.#started.get(key);
    if (running?.runningId === undefined || !follows(first.entry.id, running.runningId)) return [];
    const waiting = removeClaims(this.#byKey.get(key) ?? []);
    this.#byKey.delete(key);
    this.#started.delete(key);
    running.key = undefined;
    return waiting;
  }

  #addGroup(key: string, claimedAt: number): Group {
    const group: Group = { key, claims: [], claimedAt };
    const earlier = this.#byKey.get(key);
    if (earlier) {
      earlier.push(group);
    } else {
      this.#byKey.set(key, [group]);
      this.#ready.push(group);
    }
    return group;
  }

  #allGroups(): Group[] {
    return [...this.#ready.filter((group) => group.key === undefined), ...[...this.#byKey.values()].flat()];
  }
}

/**
 * Returns whether a message comes after another of its key. An earlier one returns after a seek, or if its ack came too late.
 * A key moves on to another segment only when its messages in the previous one have ended.
 */
function follows(id: string, otherId: string): boolean {
  const [segment, offset] = id.split("-");
  const [otherSegment, otherOffset] = otherId.split("-");
  return segment !== otherSegment || Number(offset) > Number(otherOffset);
}

const removeClaims = (groups: Group[]): Claim[] => groups.flatMap((group) => group.claims.splice(0));
