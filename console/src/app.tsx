// The frame around all views: sign-in, the top bar, the outage banner, notifications and keyboard shortcuts.
import { useEffect, useLayoutEffect } from "preact/hooks";
import * as api from "./api/routes";
import type { Identity } from "./api/types";
import { sentence } from "./lib/format";
import { interval, type Loaded, outages, paused, reloadAll, usePolling } from "./lib/polling";
import { navigate, useRoute } from "./lib/router";
import { grantsOf, identity, token } from "./lib/session";
import { useStore } from "./lib/store";
import { theme, toggleTheme } from "./lib/theme";
import { dismiss, toasts } from "./lib/toasts";
import { Badge, Button, IconButton } from "./ui/controls";
import { DialogHost } from "./ui/dialog";
import { Icon } from "./ui/icons";
import { Async, PageHeader } from "./ui/layout";
import { Text } from "./ui/text";
import { JobQueueView } from "./views/job-queue";
import { Login } from "./views/login";
import { NotFound } from "./views/not-found";
import { Overview } from "./views/overview";
import { Servers } from "./views/servers";
import { SubscriptionView } from "./views/subscription";
import { TopicView } from "./views/topic";

const focusMain = () => document.querySelector("main")?.focus();

export function App() {
  const caller = useStore(identity);
  const currentToken = useStore(token);
  const loaded = usePolling([currentToken], api.getIdentity, interval.never);
  useLayoutEffect(() => {
    if (loaded.data) identity.set(loaded.data);
  }, [loaded.data]);
  useEffect(() => {
    addEventListener("keydown", focusSearchOnSlash);
    return () => removeEventListener("keydown", focusSearchOnSlash);
  }, []);

  return (
    <>
      <TopBar caller={caller} />
      <main tabIndex={-1} class="stack loose">
        <OutageBanner />
        {caller === null && <Login refusal={currentToken ? refusalOf(loaded) : undefined} />}
        {caller === undefined && (
          <>
            <PageHeader title="Connecting" />
            <Async of={loaded}>{() => null}</Async>
          </>
        )}
        {caller && <CurrentView />}
        {caller && <DialogHost />}
        <Toasts />
      </main>
    </>
  );
}

/** Explains why the sign-in is shown although there is a token. */
function refusalOf({ data, error }: Loaded<Identity>) {
  if (error?.status === 401) return "The server did not accept the token.";
  return data && "The server no longer accepts your token. It may have been revoked or replaced.";
}

function CurrentView() {
  const [kind, topic, ...rest] = useRoute().path;
  const subscription = kind === "queues" ? api.queueSubscription : rest[0] === "subscriptions" ? rest[1] : undefined;
  const view = [kind, topic, subscription].join("/");
  // Following a link removes it from the page, so keyboard users continue at the top of the new view.
  useLayoutEffect(
    () => () => {
      focusMain();
      scrollTo(0, 0);
    },
    [view],
  );

  if (!kind) return <Overview />;
  if (kind === "servers" && !topic) return <Servers />;
  if (kind === "job-queues" && topic) return <JobQueueView key={view} name={topic} tab={rest[0]} />;
  if (!topic || (kind !== "topics" && kind !== "queues")) return <NotFound />;
  if (subscription) return <SubscriptionView key={view} topic={topic} name={subscription} tab={rest[kind === "queues" ? 0 : 2]} />;
  return <TopicView key={view} name={topic} tab={rest[0]} />;
}

/** Focuses the search field of the current view, or that of the overview if the view has none. */
function focusSearchOnSlash(event: KeyboardEvent) {
  const typing = (event.target as Element).closest("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || typing) return;
  event.preventDefault();
  const field = () => document.querySelector<HTMLElement>("search input");
  if (!field()) navigate("#/");
  // A view that was just opened is rendered first.
  setTimeout(() => field()?.focus());
}

function signOut() {
  token.set("");
  // Reloading discards everything that the page has loaded with the token.
  location.reload();
}

function TopBar({ caller }: { caller?: Identity | null }) {
  const isPaused = useStore(paused);
  const dark = useStore(theme) === "dark";
  const offline = useStore(outages).length > 0;
  const grants = grantsOf(caller);
  const readOnly = grants.every(({ rights }) => rights.every((right) => ["read", "monitor", "metrics"].includes(right)));
  const patterns = grants.map(({ names = [], prefixes = [] }) => [...names, ...prefixes.map((prefix) => `${prefix}*`)]);
  const limited = patterns.every((list) => list.length > 0);
  return (
    <header class="top-bar">
      <button type="button" class="button skip-link" onClick={focusMain}>
        Skip to content
      </button>
      <a class="brand" href="#/">
        <img src="icon.svg" alt="" width={26} height={26} />
        Spillway
      </a>
      {caller && (
        <>
          <span class="caller row">
            {caller.name && <Text value={caller.name} />}
            {limited && <Badge>{[...new Set(patterns.flat())].join(", ")}</Badge>}
            {readOnly && <Badge>Read-only</Badge>}
          </span>
          <Button kind="quiet" title={isPaused ? "Resume live updates" : "Pause live updates"} onClick={() => paused.set(!isPaused)}>
            <span class={`dot ${isPaused ? "neutral" : offline ? "error" : "ok"}`} />
            <span class="live-label">{isPaused ? "Updates paused" : "Live updates"}</span>
            <Icon name={isPaused ? "play" : "pause"} />
          </Button>
          <IconButton icon="refresh" label="Refresh now" onClick={reloadAll} />
        </>
      )}
      <IconButton icon={dark ? "sun" : "moon"} label={`Switch to the ${dark ? "light" : "dark"} theme`} onClick={toggleTheme} />
      {caller && token.value && <IconButton icon="signOut" label="Sign out" onClick={signOut} />}
    </header>
  );
}

function OutageBanner() {
  const [error] = useStore(outages);
  const isPaused = useStore(paused);
  if (!error) return null;
  return (
    <div class="banner warning" role="alert">
      <Icon name="alert" />
      <p>
        <strong>Cannot reach the server.</strong> The page shows its last data{isPaused ? "." : ", and keeps trying to reconnect."}{" "}
        {error.status > 0 && <Text value={sentence(error.message)} />}
      </p>
      <Button small onClick={reloadAll}>
        Reconnect now
      </Button>
    </div>
  );
}

function Toasts() {
  return (
    <div class="toasts" role="status">
      {useStore(toasts).map((toast) => (
        <div class={`toast ${toast.tone}`}>
          <Icon name={toast.tone === "ok" ? "ok" : "alert"} />
          <p>
            <Text value={toast.text} /> {toast.link && <a href={toast.link.href}>{toast.link.label}</a>}
          </p>
          <IconButton icon="close" label="Dismiss" onClick={() => dismiss(toast)} />
        </div>
      ))}
    </div>
  );
}
