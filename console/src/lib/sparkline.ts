// Lays out the small charts in a box of 100 by 24 units.

/** With fewer samples than this, a chart fills only the right part of its box, so that it suggests no past that it has not seen. */
const minSamples = 10;

/** A scale covers at least this many messages, so that a single one does not look like a surge. */
const minRange = 10;

/**
 * Returns a point for each value. Without fromZero, the scale covers only the range of the values, because the growth of a large
 * backlog would be invisible on a scale from zero.
 */
export function sparklinePoints(values: number[], fromZero = false): [x: number, y: number][] {
  const least = Math.min(...values);
  const most = Math.max(...values);
  const range = fromZero ? most * 1.25 || 1 : Math.max(most - least, minRange);
  const bottom = fromZero ? 0 : Math.max(0, (least + most - range) / 2);
  const step = 100 / (Math.max(values.length, minSamples) - 1);
  return values.map((value, i) => [100 - (values.length - 1 - i) * step, 23 - ((value - bottom) / range) * 20]);
}
