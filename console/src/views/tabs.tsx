import type { ComponentChildren } from "preact";
import { compact } from "../lib/format";
import { Choices } from "../ui/controls";
import { Empty } from "../ui/layout";

export interface Tab {
  /** The last part of the tab's URL, which is empty for the first tab. */
  path: string;
  label: string;
  /** False if the caller's rights do not permit the tab. */
  permitted?: boolean;
  count?: number;
  /** True if the server has stopped counting. */
  more?: boolean;
  content: ComponentChildren;
}

/** Shows the tabs that the caller's rights permit, and the content of the current one. */
export function Tabs({ tabs, current = "", href }: { tabs: Tab[]; current?: string; href: (path: string) => string }) {
  const permitted = tabs.filter((tab) => tab.permitted !== false);
  const selected = tabs.find((tab) => tab.path === current);
  const choices = permitted.map((tab) => ({
    label: tab.label,
    href: href(tab.path),
    current: tab === selected,
    count: tab.count ? `${compact(tab.count)}${tab.more ? "+" : ""}` : undefined,
  }));
  return (
    <>
      <Choices label="Sections" choices={choices} />
      <div key={current} class="stack loose">
        {!selected ? (
          <Empty icon="search" title="There is no such section">
            <p>Choose one of the sections above.</p>
          </Empty>
        ) : permitted.includes(selected) ? (
          selected.content
        ) : (
          <Empty icon="lock" title="Not permitted">
            <p>Your token may not see this section. Sign in with a token that has the read right.</p>
          </Empty>
        )}
      </div>
    </>
  );
}
