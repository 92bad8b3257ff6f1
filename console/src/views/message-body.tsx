// Shows the body of a message as JSON, text or hexadecimal.
import { useMemo } from "preact/hooks";
import { DownloadButton } from "../actions/download";
import type { Message } from "../api/types";
import { bytes as formatBytes } from "../lib/format";
import { indentJson, type Token } from "../lib/json";
import { idOf } from "../lib/pages";
import { useRoute, withQuery } from "../lib/router";
import { bytesOf, codePoints, decodeText, hex, hexDump, invisible } from "../lib/text";
import { Button, Choices, CopyButton } from "../ui/controls";
import { Callout, ErrorText } from "../ui/layout";
import { Code, Text } from "../ui/text";

/** How much of a body a panel loads at first. */
export const shownBodyBytes = 64 << 10;

/** Longer bodies are not colored, because an element for each token would make the page slow. */
const maxUnsplitLength = 16_000;

export function BodyPreview({ message }: { message: Message }) {
  if (message.error) return <span class="faint">Unreadable</span>;
  const bytes = bytesOf(message.body, message.body_base64);
  if (bytes.length === 0) return <span class="faint">Empty</span>;
  const text = decodeText(bytes, message.truncated);
  return <Code value={text?.slice(0, 200) ?? `hex ${hex(bytes.subarray(0, 48))}`} />;
}

/** Splits long text into blocks, at line ends where possible, so that the browser lays out only those that are in view. */
function LongText({ value }: { value: string }) {
  if (value.length <= maxUnsplitLength) return <Text value={value} />;
  const blocks = value.replace(invisible, codePoints).match(/.{1,4000}(?:\n|$)|.{1,4000}/gsu);
  return (
    <>
      {blocks?.map((block) => (
        <span class="block">{block}</span>
      ))}
    </>
  );
}

function Json({ tokens }: { tokens: Token[] }) {
  const text = tokens.map((token) => token.text).join("");
  if (text.length > maxUnsplitLength) return <LongText value={text} />;
  return (
    <>
      {tokens.map(({ kind, text }) => {
        const content = /^[\n -~]*$/.test(text) ? text : <Text value={text} />;
        return kind === "punctuation" ? content : <span class={`json-${kind}`}>{content}</span>;
      })}
    </>
  );
}

interface Props {
  topic: string;
  message: Message;
  label?: string;
  onMore?: () => void;
}

export function MessageBody({ topic, message, label = "Body", onMore }: Props) {
  const wanted = useRoute().query.format;
  const { bytes, text, tokens } = useMemo(() => {
    const bytes = bytesOf(message.body, message.body_base64);
    const text = decodeText(bytes, message.truncated);
    return { bytes, text, tokens: text === undefined ? undefined : indentJson(text, message.truncated) };
  }, [message]);
  const formats = [...(tokens ? ["JSON"] : []), ...(text === undefined ? [] : ["Text"]), "Hex"];
  const format = formats.find((each) => each.toLowerCase() === wanted) ?? formats[0];
  // The surrounding view renders with each update, which is too often for a large body.
  const content = useMemo(
    () => (format === "JSON" && tokens ? <Json tokens={tokens} /> : <LongText value={format === "Hex" ? hexDump(bytes) : (text ?? "")} />),
    [format, bytes, text, tokens],
  );

  if (message.error) {
    return (
      <Callout tone="error">
        <strong>The body cannot be read.</strong>
        <ErrorText error={message.error} />
      </Callout>
    );
  }
  const choices = formats.map((label) => ({ label, href: withQuery({ format: label.toLowerCase() }), current: label === format }));
  return (
    <div class="stack tight">
      <div class="row spread">
        <h3>
          {label} <span class="faint">{formatBytes(message.size ?? bytes.length)}</span>
        </h3>
        <div class="row">
          <Choices label="Format of the body" choices={choices} segmented />
          {!message.truncated && <CopyButton text={format === "Hex" ? hex(bytes) : (text ?? "")} label="Copy body" />}
          <DownloadButton topic={topic} id={idOf(message)} />
        </div>
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users need the focus to scroll a long body */}
      <section class="body" aria-label={label} tabIndex={0}>
        <pre class={format === "Hex" ? "hex" : undefined}>{bytes.length ? content : <span class="faint">The body is empty.</span>}</pre>
      </section>
      {message.truncated && (
        <div class="row spread">
          <span class="hint">
            Showing the first {formatBytes(bytes.length)} of {formatBytes(message.size ?? 0)}.
          </span>
          {onMore && (
            <Button small onClick={onMore}>
              Show up to 1 MiB
            </Button>
          )}
        </div>
      )}
    </div>
  );
}
