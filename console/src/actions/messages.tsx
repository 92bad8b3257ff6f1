// The dialogs that send a message, and that edit or cancel a delayed one.
import { useMemo, useState } from "preact/hooks";
import { ApiError } from "../api/request";
import * as api from "../api/routes";
import type { Message, NewMessage } from "../api/types";
import { exactDuration, relativeTime, zonedTime } from "../lib/format";
import { interval, usePolling } from "../lib/polling";
import { navigate, topicHref, withQuery } from "../lib/router";
import { can } from "../lib/session";
import { command, commandWithBody, pairs, seconds } from "../lib/shell";
import { hex } from "../lib/text";
import { notify } from "../lib/toasts";
import { ActionButton, ActionDialog } from "../ui/dialog";
import { Field, HeaderFields, type HeaderRow, optionalNumber, useFields } from "../ui/form";

/** A message with this header has the values of its SQS attributes after its body, at offsets that an edit would break. */
export const hasSqsAttributes = (message: Message) => message.headers?.["sqs:sizes"] !== undefined;

/** Whether a text area can hold the body unchanged. Browsers convert its carriage returns to line feeds. */
export const isEditable = (message: Message) => message.body !== undefined && !message.truncated && !message.body.includes("\r");

function headersOf(rows: HeaderRow[]): Record<string, string> {
  const headers = Object.fromEntries(rows);
  if (Object.keys(headers).length < rows.length) throw new Error("Two headers have the same name.");
  return headers;
}

/** The flag --header ends a name at the first "=". */
const namesFitFlag = (rows: HeaderRow[]) => rows.every(([name]) => !name.includes("="));

export function SendButton({ topic }: { topic: string }) {
  return (
    <ActionButton needs="produce" topic={topic} kind="primary" icon="send" dialog={<SendMessage topic={topic} />}>
      Send message
    </ActionButton>
  );
}

export function SendMessage({ topic, original }: { topic: string; original?: Message }) {
  const [{ key, body, delay }, bind] = useFields({ key: original?.key ?? "", body: original?.body ?? "", delay: "" });
  // A copy is neither a dead letter nor a redriven message.
  const [rows, setRows] = useState(
    Object.entries(original?.headers ?? {}).filter(([name]) => !/^spillway-(dead-letter|redrive)-/.test(name)),
  );
  const config = usePolling([topic], () => api.getTopic(topic), interval.never).data?.config;
  const allowsDelay = config?.delays === "allowed" || Boolean(config?.default_delay);
  const fifo = topic.endsWith(".fifo") && config?.attributes?.["created-by"] === api.queueSubscription;
  // Submitting the same message again after a lost response must not store it twice.
  const idempotencyKey = useMemo(() => hex(crypto.getRandomValues(new Uint8Array(16))).replaceAll(" ", ""), [key, body, delay, rows]);

  async function perform() {
    const message = { key: key || undefined, body, headers: headersOf(rows), delay: optionalNumber(delay) };
    const [result] = (await api.produce(topic, message, idempotencyKey)).results;
    if (result.error) throw new Error(result.error.message);
    const id = result.id ?? result.delayed_id;
    const link = { label: "View", href: topicHref(topic, result.id ? "messages" : "delayed", { id }) };
    notify(`Sent message ${id}.`, "ok", can("getMessage", topic) ? link : undefined);
    for (const warning of result.warnings ?? []) notify(warning, "warning");
  }

  const flags = { "key-value": key || undefined, header: pairs(Object.fromEntries(rows)), delay: seconds(optionalNumber(delay)) };
  return (
    <ActionDialog
      title={`Send a message to ${topic}`}
      confirm="Send"
      command={namesFitFlag(rows) ? commandWithBody("produce", [topic], flags, body, { format: "raw" }) : ""}
      perform={perform}
    >
      {original && <p>This sends a new message, which every subscription of {topic} receives. The original stays where it is.</p>}
      <Field label="Body" type="multiline" {...bind("body")} />
      <div class="field-row">
        <Field label="Key" required={fifo} placeholder={fifo ? undefined : "None"} hint="The message group ID in SQS." {...bind("key")} />
        <Field
          label="Delay in seconds"
          type="number"
          min={0}
          max={config?.max_delay}
          disabled={!allowsDelay}
          hint={config && (allowsDelay ? `At most ${exactDuration(config.max_delay ?? 0)}.` : "This topic ignores delays.")}
          {...bind("delay")}
        />
      </div>
      <HeaderFields rows={rows} onRows={setRows} />
    </ActionDialog>
  );
}

interface DelayedProps {
  topic: string;
  id: string;
  message: Message;
}

export function EditDelayed({ topic, id, message }: DelayedProps) {
  const createdAt = Date.parse(message.created_at ?? "");
  const editable = isEditable(message);
  const initial = { body: (editable && message.body) || "", delay: String((Date.parse(message.visible_at ?? "") - createdAt) / 1000) };
  const [{ body, delay }, bind] = useFields(initial);
  const [editedRows, setRows] = useState<HeaderRow[]>();
  // Only what the user changed is sent, so everything else keeps its exact bytes.
  const patch: NewMessage = {
    body: editable && body !== initial.body ? body : undefined,
    delay: delay !== initial.delay ? Number(delay) : undefined,
    headers: editedRows && Object.fromEntries(editedRows),
  };

  async function perform() {
    try {
      await api.editDelayed(topic, id, { ...patch, headers: editedRows && headersOf(editedRows), if_version: message.version });
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412)) throw error;
      throw new Error("Someone else has changed this message, so nothing was saved. Close this dialog, and edit the new version.");
    }
    notify("Saved the delayed message.");
  }

  // No flag removes all headers.
  const expressible = !editedRows || (editedRows.length > 0 && namesFitFlag(editedRows));
  const flags = { delay: seconds(patch.delay), header: pairs(patch.headers), "if-version": message.version };
  const line = expressible ? commandWithBody("delayed edit", [topic, id], flags, patch.body, { "body-file": "-" }) : "";
  const visibleAt = createdAt + Number(delay) * 1000;
  const delayHint =
    Number(delay) === 0
      ? "It becomes visible now."
      : `Counted from when the message was sent. It becomes visible at ${zonedTime(visibleAt)}.`;
  const unchanged = Object.values(patch).every((value) => value === undefined);
  const bodyHint = "This body is binary, too large, or contains carriage returns. It stays as it is; replace it with --body-file.";
  return (
    <ActionDialog title="Edit the delayed message" confirm="Save" disabled={unchanged} command={line} perform={perform}>
      <Field label="Body" type="multiline" disabled={!editable} hint={editable ? undefined : bodyHint} {...bind("body")} />
      <Field label="Delay in seconds" type="number" min={0} step="any" required hint={delayHint} {...bind("delay")} />
      <HeaderFields rows={editedRows ?? Object.entries(message.headers ?? {})} onRows={setRows} />
    </ActionDialog>
  );
}

export function CancelDelayed({ topic, id, message }: DelayedProps) {
  async function perform() {
    await api.cancelDelayed(topic, id);
    notify("Cancelled the delayed message.");
    navigate(withQuery({ id: undefined }), true);
  }

  const line = command("delayed cancel", [topic, id]);
  return (
    <ActionDialog title="Cancel the delayed message?" confirm="Cancel message" destructive command={line} perform={perform}>
      <p>
        <strong>This deletes 1 message</strong>, which would become visible {relativeTime(message.visible_at ?? "")}. This cannot be undone.
      </p>
    </ActionDialog>
  );
}
