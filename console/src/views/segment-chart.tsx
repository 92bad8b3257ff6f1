// Draws each segment as a rectangle over the time that it was open and the slots that it covers, colored by its load.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Rate, Segment } from "../api/types";
import { count, localTime, now, plural, rate, zoneName } from "../lib/format";

const slots = 65_536;
const height = 300;
const [left, top] = [46, 18];

/** The upper bounds of the load scores that share a color. The classes load-0 to load-6 define the colors. */
const bands = [0.05, 0.25, 0.5, 1, 2, 10, Number.POSITIVE_INFINITY];
const bandLabels = ["<5%", "<25%", "<50%", "<100%", "<200%", "<1,000%", "More"];
/** The seconds between the ticks of the time axis. */
const tickSteps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200, 86_400];

/** The current load of an open segment, and otherwise the mean over its life. */
export const loadOf = (segment: Segment): Rate => (segment.sealed_at ? undefined : segment.load?.last) ?? segment.mean;

export const percent = (score: number) => `${count(score * 100)}%`;

function useWidth() {
  const ref = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (ref.current) observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return [ref, Math.max(width, 200)] as const;
}

function timeTicks(from: number, to: number, most: number): { at: number; label: string }[] {
  const least = (to - from) / 1000 / most;
  const step = 1000 * (tickSteps.find((seconds) => seconds >= least) ?? Math.ceil(least / 86_400) * 86_400);
  const [start, end] = step < 60_000 ? [11, 19] : step < 21_600_000 ? [11, 16] : [5, step < 86_400_000 ? 16 : 10];
  const zone = new Date(to).getTimezoneOffset() * 60_000;
  const ticks = [];
  for (let at = Math.ceil((from - zone) / step) * step + zone; at < to; at += step)
    ticks.push({ at, label: localTime(at).slice(start, end) });
  return ticks;
}

/** The span limits the picture to that many seconds before now. */
export function SegmentChart({ segments, span }: { segments: Segment[]; span?: number }) {
  const [ref, width] = useWidth();
  const bottom = height - 24;
  const created = segments.map((segment) => Date.parse(segment.created_at));
  const to = Math.max(now(), ...created) + 500;
  const from = Math.max(Math.min(to - 1000, ...created), span ? to - Math.abs(span) * 1000 : 0);
  const x = (at: number) => left + (Math.max(at - from, 0) / (to - from)) * (width - left);
  const y = (slot: number) => bottom - (slot / slots) * (bottom - top);

  const shown = segments.filter((segment) => !segment.sealed_at || Date.parse(segment.sealed_at) > from);
  // The parts of a split have the same predecessor, and share one mark.
  const changes = new Map(
    shown.filter((s) => s.predecessors.length && Date.parse(s.created_at) > from).map((s) => [s.predecessors.join(), s]),
  );
  const merges = [...changes.values()].filter((segment) => segment.predecessors.length > 1).length;
  const summary = `${plural(shown.length, "segment")} over time, with ${plural(changes.size - merges, "split")} and ${plural(merges, "merge")}`;

  function box(segment: Segment) {
    const { score, messages_per_second } = loadOf(segment);
    const [x0, y0] = [x(Date.parse(segment.created_at)), y(segment.range.hi)];
    const [w, h] = [Math.max(x(segment.sealed_at ? Date.parse(segment.sealed_at) : to) - x0, 1), Math.max(y(segment.range.lo) - y0, 1)];
    const load = `${rate(messages_per_second)}/s`;
    return (
      <g key={segment.id} class={`segment load-${bands.findIndex((bound) => score < bound)} ${segment.load?.hot ? "hot" : ""}`}>
        <title>
          {`Segment ${segment.id}, ${segment.sealed_at ? "sealed" : "open"}\nSlots ${segment.range.lo}–${segment.range.hi - 1}\n`}
          {`${plural(segment.next_offset, "message")}, ${load}, ${percent(score)} of the target load`}
        </title>
        <rect x={x0} y={y0} width={w} height={h} rx={3} />
        {w > 60 && h > 15 && (
          <text x={x0 + w / 2} y={y0 + h / 2 + 4} text-anchor="middle">
            {load}
          </text>
        )}
      </g>
    );
  }

  return (
    <div ref={ref} class="stack tight">
      <svg class="chart" viewBox={`0 0 ${width} ${height}`} height={height} role="img" aria-label={summary}>
        {[0, 0.25, 0.5, 0.75, 1].map((part) => (
          <text x={left - 8} y={y(part * slots) + 4} text-anchor="end">
            {part * slots}
          </text>
        ))}
        {timeTicks(from, to, width / 110).map(({ at, label }) => (
          <g key={at}>
            <line x1={x(at)} x2={x(at)} y1={bottom} y2={bottom + 5} />
            {x(at) < width - 30 && (
              <text x={x(at)} y={height - 4} text-anchor="middle">
                {label}
              </text>
            )}
          </g>
        ))}
        {shown.map(box)}
        {[...changes.values()].map((segment) => (
          <text key={segment.id} class="change" x={x(Date.parse(segment.created_at))} y={top - 6} text-anchor="middle">
            {segment.predecessors.length > 1 ? "◆" : "▼"}
          </text>
        ))}
      </svg>
      <div class="legend">
        <span>Slots over time ({zoneName()}). A message's key determines its slot.</span>
        <span class="row">
          <span>▼ Split</span>
          <span>◆ Merge</span>
          <span>Load against the target:</span>
          {bandLabels.map((label, band) => (
            <span>
              <i class={`swatch load-${band}`} /> {label}
            </span>
          ))}
        </span>
      </div>
    </div>
  );
}
