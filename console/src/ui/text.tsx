// Displays values. Everything that users or their programs wrote goes through Text.
import type { Keyed } from "../api/types";
import { compact, count, relativeTime, zonedTime } from "../lib/format";
import { bytesOf, codePoints, hex, invisible, tooltip } from "../lib/text";

/** Beyond this many marks, they are plain text, because an element for each would make the page slow. */
const maxMarks = 1000;

/** Shows text with its invisible characters made visible. It cannot reorder the text around it. */
export function Text({ value }: { value: string }) {
  const parts = value.split(invisible);
  if (parts.length > 2 * maxMarks) return <bdi>{value.replace(invisible, codePoints)}</bdi>;
  return <bdi>{parts.map((part, i) => (i % 2 ? <span class="invisible">{codePoints(part)}</span> : part))}</bdi>;
}

export const None = () => <span class="faint">–</span>;

/** A table may cut the text off, so it has a tooltip. */
export function Code({ value }: { value?: string }) {
  if (!value) return <None />;
  return (
    <code title={value.length > 10 ? tooltip(value) : undefined}>
      <Text value={value} />
    </code>
  );
}

export const Key = ({ of }: { of: Keyed }) => <Code value={of.key_base64 ? `hex ${hex(bytesOf(undefined, of.key_base64))}` : of.key} />;

export function Count({ value, atMost, more }: { value?: number; atMost?: boolean; more?: boolean }) {
  if (value === undefined) return <None />;
  // With both, neither bound is certain.
  const bound = more ? (atMost ? "About " : "At least ") : atMost ? "At most " : "";
  return (
    <span class={value ? undefined : "faint"} title={`${bound}${count(value)}`}>
      {atMost && !more && "≤ "}
      {compact(value)}
      {more && "+"}
    </span>
  );
}

/** Shows a time relative to now, or with absolute in the browser's zone. */
export function Time({ value, absolute }: { value?: string; absolute?: boolean }) {
  if (!value) return <None />;
  return (
    <time dateTime={value} title={value}>
      {absolute ? zonedTime(value) : relativeTime(value)}
    </time>
  );
}
