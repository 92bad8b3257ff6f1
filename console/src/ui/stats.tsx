import type { ComponentChildren } from "preact";
import { rate } from "../lib/format";
import { sparklinePoints } from "../lib/sparkline";
import { None } from "./text";

/** A small chart of recent values. The number beside it carries the meaning for screen readers. */
export function Sparkline({ values, fromZero }: { values: number[]; fromZero?: boolean }) {
  const points = sparklinePoints(values, fromZero);
  const start = points[0]?.[0] ?? 100;
  const line = points.join(" ");
  return (
    <svg class={`sparkline ${values.some(Boolean) ? "" : "idle"}`} viewBox="0 0 100 24" preserveAspectRatio="none" aria-hidden="true">
      <line x1={0} x2={start} y1={23} y2={23} />
      {points.length > 0 && (
        <>
          <title>{`Recent values: between ${rate(Math.min(...values))} and ${rate(Math.max(...values))}`}</title>
          {fromZero && <polygon points={`${start},24 ${line} 100,24`} />}
          <polyline points={line} />
          <path d={`M${points.at(-1)}h0`} />
        </>
      )}
    </svg>
  );
}

interface StatProps {
  label: string;
  children: ComponentChildren;
  history?: number[];
  /** Whether the scale of the history begins at zero, which suits rates. */
  fromZero?: boolean;
  note?: ComponentChildren;
  tone?: "error" | "ok";
}

export function Stat({ label, children, history, fromZero, note, tone }: StatProps) {
  return (
    <div class={`stat ${tone ?? ""}`}>
      <dt>{label}</dt>
      <dd class="stat-value">{children}</dd>
      <dd class="stat-note">{history ? <Sparkline values={history} fromZero={fromZero} /> : note}</dd>
    </div>
  );
}

export function PerSecond({ value }: { value?: number }) {
  if (value === undefined) return <None />;
  return (
    <span class={value ? undefined : "faint"}>
      {rate(value)}
      <small>/s</small>
    </span>
  );
}
