// Formats numbers, sizes and times for people.

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3, notation: "compact" });

export const count = (n: number) => whole.format(n);

/** Abbreviates numbers that would not fit into a column. */
export const compact = (n: number) => (n < 1_000_000 ? count(n) : short.format(n));

export const plural = (n: number, noun: string) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

export function rate(n: number): string {
  if (n > 0 && n < 0.1) return "<0.1";
  return n < 10 ? String(Number(n.toFixed(1))) : compact(n);
}

export function bytes(n: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  return `${Number((n / 1024 ** power).toFixed(power ? 1 : 0))} ${units[power]}`;
}

/** Formats seconds with their two largest units, as in "2h 5m". */
export function duration(seconds: number): string {
  if (seconds > 0 && seconds < 1) return `${Math.round(seconds * 1000)}ms`;
  const s = Math.round(seconds);
  const parts = [`${Math.floor(s / 86400)}d`, `${Math.floor(s / 3600) % 24}h`, `${Math.floor(s / 60) % 60}m`, `${s % 60}s`];
  const nonzero = (part: string) => !part.startsWith("0");
  const first = parts.findIndex(nonzero);
  return first < 0 ? "0s" : [parts[first], ...parts.slice(first + 1, first + 2).filter(nonzero)].join(" ");
}

/** Formats a setting in seconds without rounding, as the command line takes it: "7d", "24h30m" or "1.5s". */
export function exactDuration(seconds: number): string {
  const ms = Math.round(seconds * 1000);
  if (ms > 0 && ms < 1000) return `${ms}ms`;
  if (ms > 0 && ms % 86_400_000 === 0) return `${ms / 86_400_000}d`;
  const [h, m, s] = [Math.floor(ms / 3_600_000), Math.floor(ms / 60_000) % 60, (ms % 60_000) / 1000];
  return `${h ? `${h}h` : ""}${m || (h && s) ? `${m}m` : ""}${s || !ms ? `${s}s` : ""}`;
}

const sizeUnits = { TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KiB: 2 ** 10 };

/** Formats a setting in bytes without rounding, as the command line takes it: "100GB", "64KiB" or "1500B". */
export function exactSize(n: number): string {
  const [unit, size] = Object.entries(sizeUnits).find(([, size]) => n > 0 && n % size === 0) ?? ["B", 1];
  return `${n / size}${unit}`;
}

let clockSkew = 0;

/** Corrects relative times if the browser's clock is wrong. The Date header is too coarse to correct small differences. */
export function setServerTime(ms: number) {
  const skew = ms - Date.now();
  if (!Number.isNaN(skew)) clockSkew = Math.abs(skew) > 5000 ? skew : 0;
}

/** The current time on the server, in milliseconds. */
export const now = () => Date.now() + clockSkew;

export function relativeTime(time: string): string {
  const seconds = Math.round((Date.parse(time) - now()) / 1000);
  if (seconds === 0) return "now";
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(-seconds)} ago`;
}

/** Formats a time in the browser's zone, as in "2026-01-31 12:00:00". */
export function localTime(time: string | number): string {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return "";
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19).replace("T", " ");
}

/** Names the browser's zone by its offset at a time, as in "UTC" or "UTC+5:30". The command line prints UTC. */
export function zoneName(time: string | number = now()): string {
  const offset = -new Date(time).getTimezoneOffset();
  if (!offset) return "UTC";
  const hours = Math.floor(Math.abs(offset) / 60);
  const minutes = Math.abs(offset) % 60;
  return `UTC${offset > 0 ? "+" : "-"}${hours}${minutes ? `:${minutes}` : ""}`;
}

/** Formats a time with the browser's zone, as in "2026-01-31 12:00:00 UTC+1". */
export function zonedTime(time: string | number): string {
  const local = localTime(time);
  return local && `${local} ${zoneName(time)}`;
}

/** Turns a message of the server into a sentence. */
export const sentence = (text: string) => text.replace(/^[a-z]+ /, (word) => word.charAt(0).toUpperCase() + word.slice(1));
