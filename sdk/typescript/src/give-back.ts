// When a consumer gives back messages that have not started. Times are in milliseconds.
// "Give back" in docs/internals/consumers.md gives the reason for each rule and constant.
import type { ClaimSizer } from "./claim-size.js";

const STALE_HORIZONS = 2;
export const CHECKS_PER_HORIZON = 2;

/**
 * Returns how long a claimed message may wait for a slot. In a pool, it stays until a rate limit allows another delivery, or its
 * source would rarely have a message for a free slot.
 */
export function staleAfter(sizer: ClaimSizer, pooled: boolean): number {
  return Math.max(STALE_HORIZONS * sizer.horizon, pooled ? sizer.deliveryInterval : 0);
}

/** Returns whether a key has more followers than the whole consumer would claim if it were idle. */
export function starvesOtherKeys(sizer: ClaimSizer, followers: number, now: number): boolean {
  return followers > sizer.slots + sizer.lookahead([], now);
}
