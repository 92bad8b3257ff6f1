// Starts and cancels redrives and discards, and shows their progress.
import * as api from "../api/routes";
import type { Redrive, RedriveEffect, RedriveRequest } from "../api/types";
import { count, plural } from "../lib/format";
import { interval, reloadAll, useChange, usePolling } from "../lib/polling";
import { navigate, withQuery } from "../lib/router";
import { canRemoveMessages } from "../lib/session";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { Badge, type Tone } from "../ui/controls";
import { ActionButton, ActionDialog } from "../ui/dialog";
import { Field, optionalNumber, useFields } from "../ui/form";
import type { IconName } from "../ui/icons";
import { Async, Card } from "../ui/layout";
import { Table } from "../ui/table";
import { Code, Text, Time } from "../ui/text";

interface StartProps {
  topic: string;
  request: RedriveRequest;
}

interface ButtonsProps extends StartProps {
  /** Names the selection after the verb. In a row of a table, only screen readers get it. */
  name: string;
  inRow?: boolean;
  primary?: boolean;
  /** Set if the messages cannot return to where they failed. */
  discardOnly?: boolean;
}

/** Offers to redrive or to discard one selection of dead letters. */
export function RedriveButtons({ name, inRow, primary, discardOnly, ...start }: ButtonsProps) {
  const labelled = (verb: string, icon: IconName) =>
    inRow ? { label: `${verb} ${name}`, children: verb } : { icon, children: `${verb} ${name}` };
  const discard = <StartRedrive {...start} request={{ ...start.request, discard: true }} />;
  return (
    <>
      {!discardOnly && (
        <ActionButton
          needs="startRedrive"
          topic={start.topic}
          small
          kind={primary ? "primary" : undefined}
          dialog={<StartRedrive {...start} />}
          {...labelled("Redrive", "redrive")}
        />
      )}
      {canRemoveMessages(start.topic) && (
        <ActionButton needs="startRedrive" topic={start.topic} small dialog={discard} {...labelled("Discard", "trash")} />
      )}
    </>
  );
}

/** Adds up the pages of a dry run until one has a message to move, so that a long queue does not delay the dialog. */
async function dryRun(topic: string, request: RedriveRequest) {
  let total = await api.dryRunRedrive(topic, request);
  while (total.messages === 0 && total.next_cursor) {
    const page = await api.dryRunRedrive(topic, { ...request, up_to: total.up_to }, total.next_cursor);
    total = { ...page, skipped: total.skipped + page.skipped, reason: page.reason ?? total.reason };
  }
  return total;
}

function StartRedrive({ topic, request }: StartProps) {
  const counted = usePolling([topic, request], () => dryRun(topic, request), interval.never);
  const [fields, bind] = useFields({ rate: "" });
  const rate = optionalNumber(fields.rate);
  const { subscription, discard } = request;
  const { reason, pattern, search, ids, headers } = request.filter ?? {};
  const verb = discard ? "Discard" : "Redrive";

  async function perform() {
    await api.startRedrive(topic, { ...request, rate, up_to: counted.data?.up_to });
    notify(`Started the ${kindOf(request)}.`);
    navigate(withQuery({ id: undefined }), true);
  }

  function effect({ messages, skipped, next_cursor }: RedriveEffect) {
    if (messages === 0) return <p>{skipped ? `There is nothing to ${kindOf(request)}.` : "No dead letter matches any more."}</p>;
    const amount = `${next_cursor ? "at least " : ""}${plural(messages, "dead letter")}`;
    return discard ? (
      <p>
        <strong>This discards {amount}.</strong> Discarded messages are no longer listed here or redriven.
      </p>
    ) : (
      <p>
        <strong>This moves {amount}</strong> back to the subscription in which {messages === 1 ? "it" : "each"} failed. Attempts are counted
        from zero again.
      </p>
    );
  }

  const source = {
    "source-topic": headers?.[api.deadLetterHeader.topic],
    "source-subscription": headers?.[api.deadLetterHeader.subscription],
  };
  const line = command(kindOf(request), [topic], {
    subscription,
    reason,
    pattern,
    search,
    id: ids,
    ...source,
    rate,
    "up-to": ids ? undefined : counted.data?.up_to,
  });
  return (
    <ActionDialog
      title={`${verb} from ${topic}?`}
      confirm={verb}
      destructive={discard}
      disabled={!counted.data?.messages && !counted.error}
      command={line}
      perform={perform}
    >
      {counted.error && !counted.data && <p>The server could not count the messages. You can still {kindOf(request)} them.</p>}
      <Async of={counted}>{effect}</Async>
      {!ids && Boolean(counted.data?.messages) && <p>Dead letters that have arrived since this count are left alone.</p>}
      {counted.data?.reason && (
        <p>
          It skips {plural(counted.data.skipped, "message")}: <Text value={counted.data.reason} />
        </p>
      )}
      {Object.entries({ reason, pattern, text: search }).map(
        ([label, value]) =>
          value && (
            <p>
              Only those with the {label} <Code value={value} />
            </p>
          ),
      )}
      {!ids && !discard && <Field label="Messages per second" type="number" min={1} placeholder="No limit" {...bind("rate")} />}
    </ActionDialog>
  );
}

const kindOf = ({ discard }: { discard?: boolean }) => (discard ? "discard" : "redrive");
const outcomeOf = ({ discard }: Redrive) => (discard ? "discarded" : "moved");
const processed = ({ moved, discarded = 0 }: Redrive) => moved + discarded;

/** The server returns each condition on a header as a list of values. */
function sourceOf({ filter }: Redrive) {
  const selected = (header: string) => filter?.headers?.[header]?.toString();
  return { topic: selected(api.deadLetterHeader.topic), name: selected(api.deadLetterHeader.subscription) };
}

function selectionOf({ filter }: Redrive) {
  const parts = [...(filter?.ids ?? []), filter?.reason, filter?.pattern, filter?.search && `containing "${filter.search}"`];
  return parts.filter(Boolean).join(", ") || "All reasons";
}

function CancelRedrive({ topic, redrive }: { topic: string; redrive: Redrive }) {
  async function perform() {
    await api.cancelRedrive(topic, redrive.id);
    notify(`Stopped the ${kindOf(redrive)}.`);
  }

  return (
    <ActionDialog
      title={`Stop the ${kindOf(redrive)}?`}
      confirm="Stop"
      command={command("redrive cancel", [topic, redrive.id])}
      perform={perform}
    >
      <p>
        It has {outcomeOf(redrive)} {plural(processed(redrive), "message")}. Up to {count(redrive.left)} more stay in {topic}.
      </p>
    </ActionDialog>
  );
}

const states: Record<Redrive["state"], [string, Tone]> = {
  running: ["Running", "info"],
  done: ["Done", "ok"],
  cancelled: ["Stopped", "neutral"],
  failed: ["Failed", "error"],
};

function Progress({ redrive }: { redrive: Redrive }) {
  const examined = processed(redrive) + redrive.skipped + redrive.unmatched;
  const running = redrive.state === "running";
  return (
    <div class="stack tight">
      <span>
        {count(processed(redrive))} {outcomeOf(redrive)}
        {redrive.skipped > 0 && `, ${count(redrive.skipped)} skipped`}
        {running && `, ${count(redrive.left)} left to examine`}
      </span>
      {running && <progress aria-label={`Progress of the ${kindOf(redrive)}`} value={examined} max={examined + redrive.left || 1} />}
      {redrive.reason && <Text value={redrive.reason} />}
    </div>
  );
}

const shownRedrives = 3;

/** Lists the latest redrives of a dead-letter topic, if there are any. With a source, it omits those that select another one. */
export function Redrives({ topic, source }: { topic: string; source?: { topic: string; name: string } }) {
  const concernsSource = (redrive: Redrive) => {
    const selected = sourceOf(redrive);
    return !source || ((selected.topic ?? source.topic) === source.topic && (selected.name ?? source.name) === source.name);
  };
  const redrives = usePolling([topic], () => api.listRedrives(topic))
    .data?.redrives.filter(concernsSource)
    .slice(0, shownRedrives);
  // The end of a redrive changes the lists, the counts and the diagnosis.
  useChange(
    redrives?.filter((redrive) => redrive.state !== "running").map((redrive) => redrive.id),
    reloadAll,
  );

  if (!redrives?.length) return null;
  return (
    <Card title="Recent redrives and discards">
      <Table
        label="Redrives"
        rows={redrives}
        rowKey={(redrive) => redrive.id}
        columns={[
          { label: "State", cell: ({ state }) => <Badge tone={states[state][1]}>{states[state][0]}</Badge> },
          { label: "Started", cell: (redrive) => <Time value={redrive.created_at} /> },
          { label: "Progress", kind: "main", cell: (redrive) => <Progress redrive={redrive} /> },
          {
            label: "Source",
            kind: "short",
            cell: (redrive) => <Code value={Object.values(sourceOf(redrive)).filter(Boolean).join(" / ") || "All"} />,
          },
          {
            label: "Selection",
            kind: "clip",
            cell: (redrive) => <Text value={selectionOf(redrive)} />,
          },
          redrives.some((redrive) => redrive.state === "running") && {
            label: "Actions",
            kind: "actions",
            cell: (redrive) =>
              redrive.state === "running" && (
                <ActionButton needs="cancelRedrive" topic={topic} small dialog={<CancelRedrive topic={topic} redrive={redrive} />}>
                  Stop
                </ActionButton>
              ),
          },
        ]}
      />
    </Card>
  );
}
