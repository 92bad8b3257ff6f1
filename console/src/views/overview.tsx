// The first view: all subscriptions and queues, worst first.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { CreateQueue, CreateTopic } from "../actions/create";
import * as api from "../api/routes";
import type { Overview as OverviewPage, OverviewRow, OverviewTotals } from "../api/types";
import { count, duration, plural } from "../lib/format";
import { track } from "../lib/history";
import { usePolling } from "../lib/polling";
import { navigate, useRoute, withQuery } from "../lib/router";
import { can, someTopic } from "../lib/session";
import { Command, Pager, QueryChoices } from "../ui/controls";
import { ActionButton } from "../ui/dialog";
import { Icon } from "../ui/icons";
import { Async, Card, Empty, PageHeader } from "../ui/layout";
import { PerSecond, Stat } from "../ui/stats";
import { Count } from "../ui/text";
import { ProblemCallout } from "./diagnosis";
import { OverviewTable } from "./overview-table";

const defaultSort = "harm";
const sortOptions = {
  "Worst first": defaultSort,
  "By name": "name",
  "Oldest message": "oldest_age",
  "Most ready": "ready",
  "Most in flight": "in_flight",
  "Most waiting": "delayed",
  "Most delayed": "topic_delayed",
  "Most dead letters": "dead_letters",
  "Most produced": "produce_rate",
  "Most finished": "finish_rate",
};

const sortBy = (sort: string) => navigate(withQuery({ sort: sort === defaultSort ? undefined : sort, cursor: undefined }));

export function Overview() {
  const { search = "", filter, sort, cursor } = useRoute().query;
  const loaded = usePolling([search, filter, sort, cursor], () => api.getOverview({ search, filter, sort, cursor, limit: 50 }));
  // The totals stay while another page or search is loading, so that the search field does not move.
  const last = useRef<RowsProps>(undefined);
  if (loaded.data) last.current = { page: loaded.data, search, filter, sort };
  const shown = last.current;
  // The rows stay while another order is loading, so that the column's heading keeps the focus.
  const rows = shown && shown.sort !== sort && !loaded.error ? { ...loaded, data: shown.page } : loaded;

  const tools = (
    <>
      <QueryChoices label="Filter" name="filter" options={{ All: "", Problems: "problems", Errors: "errors" }} />
      <select class="sort-menu" aria-label="Sort" value={sort ?? defaultSort} onInput={(e) => sortBy(e.currentTarget.value)}>
        {Object.entries(sortOptions).map(([label, value]) => (
          <option value={value}>{label}</option>
        ))}
      </select>
      <SearchField search={search} />
    </>
  );
  return (
    <>
      <PageHeader title="Overview">
        {can("listServers", someTopic) && (
          <a class="button" href="#/servers">
            Servers
          </a>
        )}
        <ActionButton needs="createTopic" topic={someTopic} icon="plus" dialog={<CreateQueue />}>
          Create queue
        </ActionButton>
        <ActionButton needs="createTopic" topic={someTopic} icon="plus" kind="primary" dialog={<CreateTopic />}>
          Create topic
        </ActionButton>
      </PageHeader>
      {shown?.page.problems?.map((problem) => (
        <ProblemCallout problem={problem} />
      ))}
      {shown && <Totals totals={shown.page.totals} rows={shown.page.rows} search={shown.search} />}
      <Card title="Topics and queues" tools={tools}>
        <Async of={rows}>{() => shown && <Rows {...shown} />}</Async>
      </Card>
    </>
  );
}

function Totals({ totals, rows, search }: { totals: OverviewTotals; rows: OverviewRow[]; search: string }) {
  const history = (field: "produce_rate" | "finish_rate" | "ready" | "in_flight" | "delayed") =>
    track(`totals?${search}/${field}`, totals, totals[field]);
  // The server's total counts only subscriptions.
  const topics = rows.filter((row) => !row.subscription && row.problems?.length).length;
  const ofAll = `of ${plural(totals.subscriptions, "subscription")}`;
  const note = topics ? `${plural(topics, "topic")}${totals.with_problems ? `, ${count(totals.with_problems)} ${ofAll}` : ""}` : ofAll;
  return (
    <dl class="stats">
      <Stat label="With problems" tone={totals.with_problems || topics ? "error" : undefined} note={note}>
        <Count value={totals.with_problems + topics} />
      </Stat>
      <Stat label="Produced" history={history("produce_rate")} fromZero>
        <PerSecond value={totals.produce_rate} />
      </Stat>
      <Stat label="Finished" history={history("finish_rate")} fromZero>
        <PerSecond value={totals.finish_rate} />
      </Stat>
      <Stat label="Ready" history={history("ready")}>
        <Count value={totals.ready} />
      </Stat>
      <Stat label="In flight" history={history("in_flight")}>
        <Count value={totals.in_flight} />
      </Stat>
      <Stat label="Waiting for retry" history={history("delayed")}>
        <Count value={totals.delayed} />
      </Stat>
    </dl>
  );
}

function SearchField({ search }: { search: string }) {
  const [text, setText] = useState(search);
  const submitted = useRef(search);
  // A link or the browser's history can change the search too.
  useEffect(() => {
    if (search !== submitted.current) setText(search);
    submitted.current = search;
  }, [search]);
  // Unlike an effect, a layout effect is cleaned up as soon as the field is gone, so the timer cannot change the next page's address.
  useLayoutEffect(() => {
    if (text.trim() === submitted.current) return;
    // Waiting for a pause in typing saves a request for each letter.
    const timer = setTimeout(() => {
      submitted.current = text.trim();
      navigate(withQuery({ search: submitted.current, cursor: undefined }), true);
    }, 200);
    return () => clearTimeout(timer);
  }, [text]);
  return (
    <search class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label="Search by name"
        placeholder="Search by name"
        value={text}
        onInput={(e) => setText(e.currentTarget.value)}
      />
      <kbd>/</kbd>
    </search>
  );
}

/** A page, with the parameters that it was requested with. */
interface RowsProps {
  page: OverviewPage;
  search: string;
  filter?: string;
  sort?: string;
}

function Rows({ page: { rows, totals, next_cursor }, search, filter, sort = defaultSort }: RowsProps) {
  const { cursor } = useRoute().query;
  const incomplete = totals.unchecked > 0 || totals.more_topics;
  if (totals.topics === 0 && !search && !incomplete) {
    return (
      <Empty title="No topics yet">
        <p>Create a topic or a queue, and it appears here. This command creates one and sends its first message:</p>
        <Command text="spillway produce orders --create --body hello" />
      </Empty>
    );
  }
  return (
    <>
      {rows.length > 0 ? (
        <OverviewTable rows={rows} sorting={{ current: sort, onSort: sortBy }} />
      ) : incomplete ? (
        <Empty icon="clock" title="Checking topics">
          <p>The server checks a limited number of topics for each update. Their rows appear as it proceeds.</p>
        </Empty>
      ) : filter && totals.topics > 0 ? (
        <Empty icon="search" title={`No ${cursor ? "more " : ""}${filter}${search && " match the search"}`}>
          <a href="#/">Show all</a>
        </Empty>
      ) : (
        <Empty icon="search" title="Nothing matches">
          <p>The search looks for a part of the name of a topic, queue or subscription.</p>
          <a href="#/">Show all</a>
        </Empty>
      )}
      <Pager next={next_cursor}>
        {totals.more_topics && "More than "}
        {plural(totals.topics, "topic")}
        {totals.unchecked > 0 && <strong>, {count(totals.unchecked)} not checked yet</strong>}
        {rows.length > 0 && ` · Counts are up to ${duration(Math.max(1, totals.age))} old`}
      </Pager>
    </>
  );
}
