// Package httpapi declares the routes of Spillway's HTTP API as data. The server dispatches and authorizes requests by
// this table, infra/spillway creates the routes of API Gateway from it, and a test compares it with docs/openapi.yaml.
// Request and response bodies are in package wire.
package httpapi

import "github.com/spillway-mq/spillway/pkg/httpapi/wire"

// Right is a permission that a token can have.
type Right string

// The rights of a token.
const (
	// RightSend permits producing messages.
	RightSend Right = "send"
	// RightProduce permits what RightSend does, and editing, replacing and canceling anyone's delayed messages. In a job queue,
	// it also permits looking up, canceling and retrying anyone's jobs.
	RightProduce Right = "produce"
	// RightConsume permits reading and claiming messages, and creating subscriptions and reader groups.
	RightConsume Right = "consume"
	// RightRead permits every request that changes nothing, except /metrics, /fsck and /backup. It shows only the origin
	// of a webhook's URL.
	RightRead Right = "read"
	// RightMonitor permits the requests of RightRead that show counts, settings and the diagnosis. It never shows the
	// content of messages: bodies, keys, headers and failure reasons.
	RightMonitor Right = "monitor"
	// RightOperate permits what RightMonitor does, and pausing, resuming, redriving dead letters to their origin, and retrying
	// or releasing pending messages. It permits no option of those routes that discards, skips or dead-letters messages.
	RightOperate Right = "operate"
	// RightMetrics permits GET /metrics.
	RightMetrics Right = "metrics"
	// RightAdmin permits everything.
	RightAdmin Right = "admin"
)

// Rights returns all rights.
func Rights() []Right {
	return []Right{RightSend, RightProduce, RightConsume, RightRead, RightMonitor, RightOperate, RightMetrics, RightAdmin}
}

// Route declares one operation of the API.
type Route struct {
	Method, Pattern string
	// Function is the AWS Lambda function that handles the route. It is empty if only a server has the route.
	Function string
	// Query lists the allowed query parameters; "*" allows and ignores any.
	Query []string
	// Rights lists the rights that permit the request, besides RightAdmin. A token needs one of them. /healthz and
	// /readyz need no token.
	Rights []Right
	// Operation is the operationId in docs/openapi.yaml.
	Operation string
}

// Methods returns the HTTP methods that the routes use, which CORS must allow for browsers.
func Methods() []string { return []string{"GET", "PUT", "POST", "PATCH", "DELETE"} }

// Routes returns the routes of the API. Presigned object URLs are opaque to clients and not included.
func Routes() []Route {
	const (
		topic        = "/v1/topics/{topic}"
		subscription = topic + "/subscriptions/{subscription}"
		group        = topic + "/readers/{group}"
		segment      = topic + "/segments/{segment}"
		delayed      = topic + "/delayed/{id}"
		schedule     = topic + "/schedules/{schedule}"
		jobQueue     = topic + "/job-queue"
		job          = topic + "/jobs/{id}"
		link         = "/v1/links/{link}"

		// The Lambda functions. Produce handles the routes that store message bodies, but may not delete records, as replaceNamed does.
		// Only a few instances of the leader function run at once, so it handles no long polls.
		produce, consume, leader, serverOnly = "produce", "consume", "leader", ""
	)
	var (
		admins    []Right
		clients   = []Right{RightProduce, RightSend, RightConsume, RightRead, RightMonitor, RightOperate}
		senders   = []Right{RightProduce, RightSend}
		producers = []Right{RightProduce}
		consumers = []Right{RightConsume}
		operators = []Right{RightOperate}
		// The routes that change nothing. Readers see messages, observers the progress of consumers, and monitors the
		// resources that only an admin can create.
		readers    = []Right{RightConsume, RightRead}
		observers  = []Right{RightConsume, RightRead, RightMonitor, RightOperate}
		monitors   = []Right{RightMonitor, RightRead, RightOperate}
		jobReaders = []Right{RightProduce, RightConsume, RightRead}

		anyQuery  = []string{"*"}
		peekQuery = paged("segment", "offset", "from", "include_delayed", "subscription",
			"key", "key_base64", "header", "text", "newest_first", "budget", "body_bytes")
		recordsQuery = []string{"offset", "limit", "wait", "topic_id", "include_redriven", "body_bytes", "history"}
		messageQuery = []string{"body_bytes", "download"}
		resultQuery  = []string{"topic", "subscription", "wait", "body_bytes"}
		waitQuery    = []string{"ids", "wait", "waited"}
		rawQuery     = []string{"key", "key_header", "dedup_id", "dedup_id_header", "delay", "deliver_at", "ttl", "headers"}

		deadLetterQuery = paged("subscription", "source_topic", "source_subscription", "reason", "pattern", "search", "budget", "body_bytes")
		reasonsQuery    = []string{"subscription", "source_topic", "source_subscription", "reason", "pattern", "search", "by_pattern", "budget", "cursor"}
	)
	return []Route{
		{"GET", "/v1/topics", leader, paged("prefix"), clients, "listTopics"},
		{"PUT", topic, leader, nil, admins, "createTopic"},
		{"GET", topic, leader, nil, clients, "getTopic"},
		{"PATCH", topic, leader, nil, admins, "updateTopic"},
		{"DELETE", topic, leader, []string{wire.QueryIfEmpty}, admins, "deleteTopic"},
		{"GET", topic + "/segments", leader, paged("state", "sort"), clients, "listSegments"},
		{"GET", segment + "/records", consume, recordsQuery, readers, "readRecords"},
		{"POST", segment + "/split", leader, nil, admins, "splitSegment"},
		{"POST", topic + "/segments/merge", leader, nil, admins, "mergeSegments"},
		{"GET", "/v1/events", leader, paged("topic"), clients, "listEvents"},
		// Each instance of a function has its own cache of the overview, and consume may have hundreds of instances.
		{"GET", "/v1/overview", leader, paged("search", "topic", "filter", "sort"), observers, "getOverview"},

		{"POST", topic + "/seal", consume, nil, admins, "sealTopic"},
		{"POST", topic + "/truncate", consume, nil, admins, "truncateTopic"},
		{"PUT", topic + "/fence", consume, nil, admins, "fenceTopic"},
		{"POST", topic + "/rename", leader, nil, admins, "renameTopic"},
		{"POST", topic + "/fork", leader, nil, admins, "forkTopic"},
		{"GET", topic + "/dead-letter-sources", consume, paged(), monitors, "listDeadLetterSources"},
		{"GET", topic + "/dead-letters", consume, deadLetterQuery, readers, "listDeadLetters"},
		{"GET", topic + "/dead-letters/reasons", consume, reasonsQuery, readers, "listDeadLetterReasons"},
		{"GET", topic + "/dependents", consume, nil, monitors, "listDependents"},
		{"PUT", link, leader, nil, admins, "setLink"},
		{"GET", link, leader, nil, clients, "getLink"},
		{"DELETE", link, leader, nil, admins, "deleteLink"},

		{"POST", topic + "/messages", produce, []string{wire.QueryExpectedOffset, wire.QueryCopies}, senders, "produce"},
		{"GET", topic + "/messages", consume, peekQuery, readers, "peek"},
		{"GET", topic + "/messages/{id}", consume, messageQuery, readers, "getMessage"},
		{"GET", topic + "/results/{id}", consume, resultQuery, readers, "getResult"},
		// The waits are GETs that look like lookups of one job, so that the IAM policies of those cover them.
		{"GET", topic + "/results/wait", consume, append([]string{"topic", "subscription", "body_bytes"}, waitQuery...), readers, "waitForResults"},
		{"POST", topic + "/raw", produce, rawQuery, senders, "produceRaw"},
		{"POST", topic + "/uploads", produce, nil, senders, "createUploads"},
		{"POST", topic + "/references", produce, []string{wire.QueryCopies}, senders, "submitReferences"},

		{"GET", topic + "/delayed", consume, paged("body_bytes"), readers, "listDelayed"},
		{"GET", delayed, consume, messageQuery, readers, "getDelayed"},
		{"PATCH", delayed, produce, nil, producers, "editDelayed"},
		{"DELETE", delayed, consume, nil, producers, "cancelDelayed"},
		// The name is a query parameter, because gateways and proxies normalize slashes and dots in a path.
		{"GET", topic + "/named", consume, []string{"name", "key", "key_base64", "body_bytes"}, readers, "getNamed"},
		{"PUT", topic + "/named", consume, []string{"name"}, producers, "replaceNamed"},
		{"DELETE", topic + "/named", consume, []string{"name", "key", "key_base64"}, producers, "cancelNamed"},

		{"PUT", jobQueue, consume, nil, admins, "createJobQueue"},
		{"POST", jobQueue + "/open", consume, nil, clients, "openJobQueue"},
		{"GET", jobQueue, consume, nil, append([]Right{RightProduce}, observers...), "getJobQueue"},
		{"GET", job, consume, []string{"wait"}, jobReaders, "getJob"},
		{"GET", topic + "/jobs/wait", consume, waitQuery, jobReaders, "waitForJobs"},
		{"POST", job + "/cancel", consume, nil, producers, "cancelJob"},
		{"POST", job + "/retry", consume, nil, []Right{RightProduce, RightOperate}, "retryJob"},

		// These need the time zone database, which produce does not have.
		{"GET", topic + "/schedules", leader, paged(), monitors, "listSchedules"},
		{"PUT", schedule, leader, nil, admins, "setSchedule"},
		{"GET", schedule, leader, nil, monitors, "getSchedule"},
		{"DELETE", schedule, leader, nil, admins, "deleteSchedule"},

		{"GET", topic + "/subscriptions", consume, paged(), observers, "listSubscriptions"},
		{"PUT", subscription, consume, nil, consumers, "createSubscription"},
		{"GET", subscription, consume, nil, observers, "getSubscription"},
		{"PATCH", subscription, consume, nil, admins, "updateSubscription"},
		{"DELETE", subscription, consume, nil, admins, "deleteSubscription"},
		{"POST", subscription + "/claims", consume, nil, consumers, "claim"},
		{"POST", subscription + "/ack", consume, nil, consumers, "ack"},
		{"POST", subscription + "/release", consume, nil, consumers, "release"},
		{"POST", subscription + "/extend", consume, nil, consumers, "extend"},
		// An instance of a function handles one request at a time, so this request could never reach a waiting claim there.
		{"DELETE", subscription + "/polls/{poll}", serverOnly, nil, consumers, "endPoll"},
		{"POST", subscription + "/seek", consume, nil, admins, "seek"},
		{"GET", subscription + "/pending", consume, paged("state"), observers, "listPending"},
		{"POST", subscription + "/pending", consume, nil, operators, "changePending"},
		{"GET", subscription + "/messages/{id}", consume, nil, observers, "getMessageStatus"},

		{"POST", topic + "/pause", consume, nil, operators, "pauseTopic"},
		{"POST", topic + "/resume", consume, nil, operators, "resumeTopic"},
		{"POST", topic + "/purge", consume, nil, admins, "purgeTopic"},
		{"POST", subscription + "/pause", consume, nil, operators, "pauseSubscription"},
		{"POST", subscription + "/resume", consume, nil, operators, "resumeSubscription"},
		{"POST", subscription + "/purge", consume, nil, admins, "purgeSubscription"},
		{"POST", subscription + "/dismiss", consume, nil, operators, "dismissProblem"},

		// Dry runs have their own routes, so that an IAM policy cannot mistake one for the change.
		{"POST", topic + "/dry-run", consume, nil, clients, "dryRunTopic"},
		{"POST", subscription + "/dry-run", consume, nil, observers, "dryRunSubscription"},
		{"POST", topic + "/dead-letters/dry-run", consume, []string{"cursor"}, []Right{RightConsume, RightRead, RightOperate}, "dryRunRedrive"},

		{"PUT", subscription + "/trigger", consume, nil, admins, "setTrigger"},
		{"GET", subscription + "/trigger", consume, nil, monitors, "getTrigger"},
		{"DELETE", subscription + "/trigger", consume, nil, admins, "deleteTrigger"},
		{"GET", topic + "/triggers", consume, paged(), monitors, "listTriggers"},

		{"POST", topic + "/redrive", consume, nil, operators, "startRedrive"},
		{"GET", topic + "/redrive", consume, paged(), monitors, "listRedrives"},
		{"GET", topic + "/redrive/{id}", consume, nil, monitors, "getRedrive"},
		{"DELETE", topic + "/redrive/{id}", consume, nil, operators, "cancelRedrive"},

		{"POST", topic + "/follow", consume, nil, readers, "follow"},
		{"POST", topic + "/poll", consume, nil, readers, "pollSegments"},
		{"GET", topic + "/readers", consume, paged(), observers, "listReaderGroups"},
		{"GET", group, consume, nil, observers, "getReaderGroup"},
		{"PATCH", group, consume, nil, admins, "updateReaderGroup"},
		{"DELETE", group, consume, nil, admins, "deleteReaderGroup"},
		// This is no POST, because deployed IAM policies may allow readers every POST below a group.
		{"PUT", group + "/dismissal", consume, nil, operators, "dismissGroupProblem"},
		{"POST", group + "/join", consume, nil, consumers, "joinReaderGroup"},
		{"POST", group + "/heartbeat", consume, nil, consumers, "heartbeat"},
		{"POST", group + "/checkpoint", consume, nil, consumers, "checkpoint"},
		{"POST", group + "/leave", consume, nil, consumers, "leaveReaderGroup"},

		{"GET", "/v1/servers", leader, []string{"check_topics"}, monitors, "listServers"},
		{"GET", "/v1/identity", leader, nil, Rights(), "getIdentity"},
		{"GET", "/healthz", leader, anyQuery, admins, "health"},
		{"GET", "/readyz", leader, anyQuery, admins, "ready"},
		{"GET", "/metrics", serverOnly, anyQuery, []Right{RightMetrics}, "metrics"},
		{"POST", "/fsck", serverOnly, []string{"bodies", "folder", "repair"}, admins, "fsck"},
		{"POST", "/backup", serverOnly, []string{"folder"}, admins, "backup"},
		{"GET", "/v1/openapi.yaml", leader, anyQuery, clients, "openapi"},
	}
}

// paged returns the pagination query parameters, followed by more.
func paged(more ...string) []string { return append([]string{"limit", "cursor"}, more...) }
