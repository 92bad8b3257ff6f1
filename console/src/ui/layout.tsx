// The building blocks of a view, with its loading, empty and error states.
import { type ComponentChildren, Fragment } from "preact";
import { useEffect } from "preact/hooks";
import type { ApiError } from "../api/request";
import { sentence } from "../lib/format";
import { type Loaded, reloadAll } from "../lib/polling";
import { Button, type Tone } from "./controls";
import { Icon, type IconName } from "./icons";
import { Text } from "./text";

interface Parent {
  children?: ComponentChildren;
}

interface HeaderProps extends Parent {
  title: string;
  /** The labels and URLs of the views above this one. */
  parents?: [string, string][];
  badges?: ComponentChildren;
}

export function PageHeader({ title, parents, badges, children }: HeaderProps) {
  useEffect(() => {
    document.title = `${title} · Spillway`;
  }, [title]);
  return (
    <div class="page-header">
      {parents && (
        <nav class="breadcrumbs" aria-label="Breadcrumbs">
          {parents.map(([label, href]) => (
            <a href={href}>{label}</a>
          ))}
        </nav>
      )}
      <div class="row">
        <h1>{title}</h1>
        {badges}
      </div>
      <div class="row">{children}</div>
    </div>
  );
}

export function Card({ title, tools, children }: Parent & { title: string; tools?: ComponentChildren }) {
  return (
    <section class="card" aria-label={title}>
      <div class="card-header">
        <h2>{title}</h2>
        {tools && <div class="row">{tools}</div>}
      </div>
      {children}
    </section>
  );
}

/** Shows labelled values, and omits those that are undefined or false. */
export function Facts({ facts, inline }: { facts: Record<string, ComponentChildren>; inline?: boolean }) {
  const shown = Object.entries(facts).filter(([, value]) => value !== undefined && value !== false);
  return (
    <dl class={inline ? "facts inline" : "facts"}>
      {shown.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Shows the names and values of headers or attributes. */
export function Pairs({ pairs }: { pairs: [string, string][] }) {
  return (
    <dl class="pairs">
      {pairs.map(([name, value]) => (
        <Fragment key={name}>
          <dt>
            <Text value={name} />
          </dt>
          <dd>
            <Text value={value} />
          </dd>
        </Fragment>
      ))}
    </dl>
  );
}

const toneIcons: Record<Tone, IconName> = { ok: "ok", warning: "alert", error: "error", info: "clock", neutral: "lock" };

export function Callout({ tone, icon, alert, children }: Parent & { tone: Tone; icon?: IconName; alert?: boolean }) {
  return (
    <div class={`callout ${tone}`} role={alert ? "alert" : undefined}>
      <Icon name={icon ?? toneIcons[tone]} />
      <div class="stack tight">{children}</div>
    </div>
  );
}

export function Empty({ icon = "inbox", title, children }: Parent & { icon?: IconName; title: string }) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <p class="empty-title">{title}</p>
      {children}
    </div>
  );
}

export const ErrorText = ({ error }: { error: { message: string } }) => (
  <p>
    <Text value={sentence(error.message).replace(/\w$/, "$&.")} />
  </p>
);

function Failure({ error }: { error: ApiError }) {
  const [icon, title, advice]: [IconName, string, string] =
    error.status === 404
      ? ["search", "Not found", "Check the spelling. It may also have been deleted."]
      : error.status === 403
        ? ["lock", "Not permitted", "Ask an administrator for the rights that you need."]
        : ["error", "Could not load this", error.status === 400 ? "Correct the input or the address." : "The server's log may say why."];
  return (
    <Empty icon={icon} title={title}>
      <ErrorText error={error} />
      <p>{advice}</p>
      <Button icon="refresh" onClick={reloadAll}>
        Try again
      </Button>
    </Empty>
  );
}

interface AsyncProps<T> {
  of: Loaded<T>;
  /** Replaces the general advice if the resource does not exist. */
  missing?: ComponentChildren;
  children: (data: T) => ComponentChildren;
}

/** Renders loaded data, or a placeholder or an error in its place. Earlier data stays unless it is gone or forbidden now. */
export function Async<T>({ of: { data, error }, missing, children }: AsyncProps<T>) {
  if (error?.status === 404 && missing) return missing;
  if (error && (data === undefined || error.status === 404 || error.status === 403)) return <Failure error={error} />;
  if (data === undefined) {
    return (
      <div class="skeleton" role="img" aria-label="Loading">
        <i />
        <i />
        <i />
      </div>
    );
  }
  return (
    <>
      {error && !error.unavailable && (
        <Callout tone="warning">
          <p>The last update failed, so this data may be out of date.</p>
          <ErrorText error={error} />
        </Callout>
      )}
      {children(data)}
    </>
  );
}
