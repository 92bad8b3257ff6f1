// Random values that also differ between copies of one process, such as those that a platform restores from a snapshot.

/**
 * Unlike crypto.randomUUID, getRandomValues keeps no cache of results, and also exists in pages that are served without TLS.
 * Its generator still lives in the process's memory, so copies can draw the same bytes. The time in nanoseconds tells them apart.
 */
function randomBytes(count: number): DataView {
  const view = new DataView(crypto.getRandomValues(new Uint8Array(count)).buffer);
  view.setUint32(0, view.getUint32(0) + Date.now() + ((1e6 * performance.now()) % 2 ** 32));
  return view;
}

/** Returns 24 characters that are safe in a URL. */
export function randomId(): string {
  const base64 = btoa(String.fromCharCode(...new Uint8Array(randomBytes(18).buffer)));
  return base64.replaceAll("+", "-").replaceAll("/", "_");
}

/** Returns an integer from 1 to 2^40. */
export function randomStep(): number {
  const view = randomBytes(5);
  return 1 + view.getUint32(0) + view.getUint8(4) * 2 ** 32;
}
