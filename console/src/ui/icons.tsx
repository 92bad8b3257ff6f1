const circle = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5";

/** The strokes of each icon, on a grid of 16 by 16. */
const paths = {
  alert: "M8 2 14.5 13.5h-13zM8 6.5v3M8 11.5v.01",
  check: "m3 8.5 3.2 3.2L13 4.8",
  clock: `${circle}M8 4.8V8l2.2 1.4`,
  close: "m4 4 8 8M12 4l-8 8",
  copy: "M6 6h7.5v7.5H6zM3.8 10H2.5V2.5H10v1.3",
  download: "M8 2.5v8M4.5 7.5 8 11l3.5-3.5M3 13.5h10",
  error: `${circle}M8 4.8v3.7M8 11v.01`,
  inbox: "M2 9l2-6h8l2 6v4H2zM2 9h3.5l1 1.7h3l1-1.7H14",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2",
  moon: "M13.5 9.5A5.8 5.8 0 0 1 6.5 2.5a5.8 5.8 0 1 0 7 7z",
  ok: `${circle}M5.3 8.2l1.9 1.9 3.5-3.9`,
  pause: "M5.5 3.5v9M10.5 3.5v9",
  play: "M5 3v10l8-5z",
  plus: "M8 3v10M3 8h10",
  redrive: "M5.5 2.5l-3 3 3 3M2.5 5.5h7a4 4 0 0 1 0 8H6",
  refresh: "M13.5 2.5v3.3h-3.3M13.2 5.8A5.6 5.6 0 1 0 13.5 9",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.3 10.3l3.2 3.2",
  send: "M14 2 2 6.8l4.8 2.4L9.2 14zM14 2 6.8 9.2",
  signOut: "M6.5 2.5h-4v11h4M10.5 5l3 3-3 3M13.5 8H6",
  sun: "M8 5.3a2.7 2.7 0 1 0 0 5.4 2.7 2.7 0 0 0 0-5.4M8 1v1.5M8 13.5V15M1 8h1.5M13.5 8H15M3 3l1 1M12 12l1 1M3 13l1-1M12 4l1-1",
  trash: "M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.6 9h6.8l.6-9",
};

export type IconName = keyof typeof paths;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  );
}
