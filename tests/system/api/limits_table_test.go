package api

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func asCount(n int) (float64, string) {
	text := fmt.Sprint(n)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return float64(n), text
}

func asSize(n int64) (float64, string) {
	for i, unit := range []string{"GiB", "MiB", "KiB"} {
		if scale := int64(1) << (30 - 10*i); n >= scale && n%scale == 0 {
			return float64(n), fmt.Sprintf("%d %s", n/scale, unit)
		}
	}
	return float64(n), fmt.Sprintf("%d bytes", n)
}

func asSpan(d time.Duration) (float64, string) {
	switch {
	case d >= 48*time.Hour:
		return d.Seconds(), fmt.Sprintf("%d days", d/(24*time.Hour))
	case d >= 2*time.Hour:
		return d.Seconds(), fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return d.Seconds(), fmt.Sprintf("%d minutes", d/time.Minute)
	}
	return d.Seconds(), fmt.Sprintf("%d seconds", d/time.Second)
}

// newLimit returns a row for the limit n, which format (count, size or span) converts to a number and a text.
func newLimit[N int | int64 | time.Duration](name string, format func(N) (float64, string), n N) limit {
	value, shown := format(n)
	return limit{name: name, value: value, shown: shown}
}

func (l limit) exceededBy(over limitRequest, advice string) limit {
	l.over, l.advice = over, advice
	return l
}

const (
	shorter      = "Use a shorter one."
	splitRequest = "Split the request."
	byUpload     = "Upload the body and send a reference."
)

func messageLimits() []limit {
	headers := make([]string, queue.MaxHeaders+1)
	for i := range headers {
		headers[i] = fmt.Sprintf(`"h%d":""`, i)
	}
	return []limit{
		newLimit("body of a message, by default", asSize, queue.DefaultMaxMessageBytes).exceededBy(
			oneMessage(`"body":"%s"`, letters(queue.DefaultMaxMessageBytes+1)),
			"Raise the topic's `max_message_bytes`, or upload the body and send a reference."),
		newLimit("`max_message_bytes` of a topic", asSize, queue.MaxInlineMessageBytes).exceededBy(
			put(topicsPath+"a", `{"max_message_bytes":%d}`, queue.MaxInlineMessageBytes+1), byUpload),
		newLimit("uploaded object", asSize, queue.MaxUploadBytes).exceededBy(
			post(ordersPath+"/uploads", `{"objects":[{"size":%d}]}`, int64(queue.MaxUploadBytes)+1), "Split the body."),
		newLimit("body of a request", asSize, queue.MaxRequestBytes).exceededBy(
			oneMessage(`"body":"%s"`, letters(queue.MaxRequestBytes)), splitRequest),
		newLimit("messages of a produce request, records of a batch", asCount, queue.MaxBatchRecords).exceededBy(
			post(messagesPath, `{"messages":[%s]}`, entries(queue.MaxBatchRecords+1, "{}")), splitRequest),
		newLimit("references, uploads, parts or renewed URLs of a request", asCount, queue.MaxReferences).exceededBy(
			post(ordersPath+"/references", `{"references":[%s]}`, entries(queue.MaxReferences+1, "{}")), splitRequest),
		newLimit("key", asSize, queue.MaxKeyBytes).exceededBy(oneMessage(`"key":"%s"`, letters(queue.MaxKeyBytes+1)), "Use a hash of it."),
		newLimit("headers of a message", asCount, queue.MaxHeaders).exceededBy(
			oneMessage(`"headers":{%s}`, strings.Join(headers, ",")), "Put them into the body."),
		newLimit("names and values of a message's headers together", asSize, queue.MaxHeadersBytes).exceededBy(
			oneMessage(`"headers":{"h":"%s"}`, letters(queue.MaxHeadersBytes)), "Put them into the body."),
		newLimit("name of a header", asSize, queue.MaxHeaderNameBytes).exceededBy(
			oneMessage(`"headers":{"%s":""}`, letters(queue.MaxHeaderNameBytes+1)), shorter),
		newLimit("`dedup_id`, which is also the name of a delayed message", asSize, queue.MaxDedupIDBytes).
			exceededBy(oneMessage(`"dedup_id":"%s"`, letters(queue.MaxDedupIDBytes+1)), shorter),
		newLimit("delay of a message, by default", asSpan, queue.DefaultMaxDelay).exceededBy(
			oneMessage(`"delay":%v`, queue.DefaultMaxDelay.Seconds()+1), "Raise the topic's `max_delay`."),
		newLimit("`max_delay` of a topic", asSpan, queue.MaxMaxDelay).exceededBy(
			put(topicsPath+"a", `{"max_delay":%v}`, queue.MaxMaxDelay.Seconds()+1), "Send the message later."),
		newLimit("`ttl` of a message", asSpan, queue.MaxTTL).exceededBy(
			oneMessage(`"ttl":%v`, queue.MaxTTL.Seconds()+1), "Omit it, and the message never expires."),
		newLimit("`retention.age` of a topic", asSpan, queue.MaxTTL).exceededBy(
			put(topicsPath+"a", `{"retention":{"age":%v}}`, queue.MaxTTL.Seconds()+1), "Use 0 for no age limit."),
		newLimit("id of a producer", asSize, queue.MaxProducerIDBytes).exceededBy(
			post(messagesPath, `{"messages":[{}],"producer":{"id":"%s","sequence":1}}`, letters(queue.MaxProducerIDBytes+1)), shorter),
		newLimit("`Idempotency-Key`", asSize, queue.MaxIdempotencyKeyBytes).exceededBy(
			limitRequest{"POST", messagesPath, `{"messages":[{}]}`, []string{wire.HeaderIdempotencyKey, letters(queue.MaxIdempotencyKeyBytes + 1)}}, shorter),
	}
}

func otherLimits() []limit {
	attributes := make([]string, queue.MaxAttributes+1)
	for i := range attributes {
		attributes[i] = fmt.Sprintf(`"a%d":""`, i)
	}
	return []limit{
		newLimit("messages of a claim", asCount, queue.MaxClaimMessages).exceededBy(
			post(billingPath+"/claims", `{"max_messages":%d}`, queue.MaxClaimMessages+1), "Claim again."),
		newLimit("bodies of a claim", asSize, queue.MaxClaimBytes).exceededBy(
			post(billingPath+"/claims", `{"max_bytes":%d}`, queue.MaxClaimBytes+1), "Claim again, or with `deliver` set to `reference`."),
		newLimit("`wait` of a claim", asSpan, queue.MaxWait).exceededBy(
			post(billingPath+"/claims", `{"wait":%v}`, queue.MaxWait.Seconds()+1), "Claim again."),
		newLimit("jobs in one wait", asCount, queue.MaxWaitIDs).exceededBy(
			limitRequest{method: http.MethodGet, path: "/v1/topics/orders/jobs/wait?ids=" + strings.Repeat("x,", queue.MaxWaitIDs+1)},
			"Send several requests, as the SDKs do."),
		newLimit("visibility timeout", asSpan, queue.MaxVisibilityTimeout).exceededBy(
			post(billingPath+"/claims", `{"visibility_timeout":%v}`, queue.MaxVisibilityTimeout.Seconds()+1), "Extend the claim."),
		newLimit("`delay` of a release, a retry or a postponement", asSpan, queue.MaxReleaseDelay).exceededBy(
			post(billingPath+"/release", `{"receipts":[""],"delay":%v}`, queue.MaxReleaseDelay.Seconds()+1), "Postpone the message again when it returns."),
		newLimit("receipts of a request", asCount, queue.MaxReceipts).exceededBy(
			post(billingPath+"/ack", `{"receipts":[%s]}`, entries(queue.MaxReceipts+1, `""`)), splitRequest),
		newLimit("receipts of a claim", asCount, queue.MaxClaimReceipts).exceededBy(
			post(billingPath+"/claims", `{"ack":[%s]}`, entries(queue.MaxClaimReceipts+1, `""`)), "Acknowledge the others in a separate request."),
		newLimit("messages in flight of a subscription in a segment, by default", asCount, queue.DefaultMaxInFlight).exceededBy(
			post(billingPath+"/claims", ""), "Acknowledge or release some, or raise the subscription's `max_in_flight`."),
		newLimit("`max_in_flight` of a subscription, for each segment", asCount, queue.MaxMaxInFlight).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"max_in_flight":%d}`, queue.MaxMaxInFlight+1), "Use more segments."),
		newLimit("`max_in_flight_per_key` of a subscription", asCount, queue.MaxMaxInFlightPerKey).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"max_in_flight_per_key":%d}`, queue.MaxMaxInFlightPerKey+1), "Omit it for no limit."),
		newLimit("`max_latency` of a subscription", asSpan, queue.MaxMaxLatency).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"max_latency":%.0f}`, queue.MaxMaxLatency.Seconds()+1), "Use the maximum."),
		newLimit("`result_lookup` of a subscription", asSpan, queue.MaxResultLookup).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"result_topic":"results","result_lookup":%.0f}`, queue.MaxResultLookup.Seconds()+1),
			"Read the result topic instead."),
		newLimit("`filter` of a subscription, as JSON", asSize, queue.MaxFilterBytes).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"filter":{"headers":{"a":[%q]}}}`, letters(queue.MaxFilterBytes)), "Use prefixes or ranges."),
		newLimit("`max_deliveries` of a subscription", asCount, queue.MaxDeliveries).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"max_deliveries":%d,"dead_letter_topic":"dead"}`, queue.MaxDeliveries+1), "Omit it for no limit."),
		newLimit("steps of `backoff`", asCount, queue.MaxBackoffSteps).exceededBy(
			put(ordersPath+"/subscriptions/a", `{"backoff":[%s]}`, entries(queue.MaxBackoffSteps+1, "1")),
			"The last step applies to all further deliveries."),
		newLimit("subscriptions of a topic", asCount, queue.MaxSubscriptions).exceededBy(
			put(ordersPath+"/subscriptions/b", "{}"), "Delete unused ones, or use several topics."),
		newLimit("name of a topic or subscription", asSize, queue.MaxNameBytes).exceededBy(put(topicsPath+letters(queue.MaxNameBytes+1), `{}`), shorter),
		newLimit("open segments of a topic", asCount, queue.MaxSegments).exceededBy(
			put(topicsPath+"a", `{"scaling":{"min_segments":%d}}`, queue.MaxSegments+1), "Use several topics."),
		newLimit("parts of a split, segments of a merge", asCount, queue.MaxSplit).exceededBy(
			post(ordersPath+"/segments/0123456789abcdef/split", `{"into":%d}`, queue.MaxSplit+1), "Split the parts."),
		newLimit("attributes of a topic", asCount, queue.MaxAttributes).exceededBy(
			put(topicsPath+"a", `{"attributes":{%s}}`, strings.Join(attributes, ",")), "Use fewer."),
		newLimit("names and values of a topic's attributes together", asSize, queue.MaxAttributesBytes).exceededBy(
			put(topicsPath+"a", `{"attributes":{"a":"%s"}}`, letters(queue.MaxAttributesBytes)), "Use fewer."),
		newLimit("`limit` of a listing", asCount, queue.MaxPageSize).exceededBy(
			limitRequest{method: "GET", path: fmt.Sprintf("/v1/topics?limit=%d", queue.MaxPageSize+1)}, "Continue with `next_cursor`."),
	}
}

func jobLimits() []limit {
	const async = `{"lambda":"f","mode":"async","job_timeout":%v,"concurrency":%d}`
	receipt := queue.Receipt{Segment: "0123456789abcdef", Hi: 1}
	return []limit{
		newLimit("`job_timeout` of an asynchronous trigger", asSpan, queue.MaxJobTimeout).exceededBy(
			put(billingPath+"/trigger", async, queue.MaxJobTimeout.Seconds()+1, 1), "Extend the job while it runs."),
		newLimit("`concurrency` of an asynchronous trigger: its unsettled jobs", asCount, queue.MaxRunningJobs).exceededBy(
			put(billingPath+"/trigger", async, 60, queue.MaxRunningJobs+1), "Use several topics."),
		newLimit("token that starts a job", asSize, queue.MaxStartTokenBytes).exceededBy(
			post(billingPath+"/extend", `{"receipts":["%s"],"visibility_timeout":60,"start":"%s"}`, receipt, letters(queue.MaxStartTokenBytes+1)), shorter),
	}
}

func diagnosisLimits() []limit {
	const id = `"0123456789abcdef-0"`
	return []limit{
		newLimit("`budget` of a search: the messages that one request examines", asCount, wire.MaxSearchBudget).exceededBy(
			limitRequest{method: "GET", path: fmt.Sprintf("%s?key=k&budget=%d", messagesPath, wire.MaxSearchBudget+1)}, "Continue with `next_cursor`."),
		newLimit("`body_bytes` of a read", asSize, int64(wire.MaxBodyBytes)).exceededBy(
			limitRequest{method: "GET", path: fmt.Sprintf("%s?body_bytes=%d", messagesPath, wire.MaxBodyBytes+1)}, "Omit it to get whole bodies."),
		newLimit("`ids` of an action on pending messages", asCount, wire.MaxPendingIDs).exceededBy(
			post(billingPath+"/pending", `{"action":"skip","ids":[%s]}`, entries(wire.MaxPendingIDs+1, id)), "Split the request, or use `all`."),
		newLimit("`ids` of a redrive", asCount, wire.MaxRedriveIDs).exceededBy(
			post(ordersPath+"/redrive", `{"subscription":"billing","filter":{"ids":[%s]}}`, entries(wire.MaxRedriveIDs+1, id)),
			"Start several redrives, one after the other."),
	}
}

// linksAndForks returns requests that create a topic with the maximum number of links and forks. One of the forks
// starts a chain of the maximum depth.
func linksAndForks() []limitRequest {
	requests := []limitRequest{put(topicsPath+"chain0", `{}`)}
	for i := range queue.MaxLinks {
		requests = append(requests, put(fmt.Sprint("/v1/links/link", i), `{"target":"chain0"}`))
	}
	for i := range queue.MaxForkDepth {
		requests = append(requests, post(fmt.Sprintf("%schain%d/fork", topicsPath, i), `{"to":"chain%d"}`, i+1))
	}
	for i := 1; i < queue.MaxForks; i++ {
		requests = append(requests, post(topicsPath+"chain0/fork", `{"to":"fork%d"}`, i))
	}
	return requests
}

func streamLimits() []limit {
	offsets := make([]string, queue.MaxExpectedOffsets+1)
	for i := range offsets {
		offsets[i] = fmt.Sprintf(`"%016d":0`, i)
	}
	return []limit{
		newLimit("links to a topic", asCount, queue.MaxLinks).exceededBy(put("/v1/links/a", `{"target":"chain0"}`), "Delete some."),
		newLimit("forks of a topic", asCount, queue.MaxForks).exceededBy(
			post(topicsPath+"chain0/fork", `{"to":"a"}`), "Delete some, and wait a few hours."),
		newLimit("forks of forks in a chain", asCount, queue.MaxForkDepth).exceededBy(
			post(fmt.Sprintf("%schain%d/fork", topicsPath, queue.MaxForkDepth), `{"to":"a"}`), "Export the topic and import it."),
		newLimit("fencing token", asSize, queue.MaxFenceTokenBytes).exceededBy(
			put(ordersPath+"/fence", `{"token":"%s"}`, letters(queue.MaxFenceTokenBytes+1)), shorter),
		newLimit("segments in `expected_offset`", asCount, queue.MaxExpectedOffsets).exceededBy(
			post(messagesPath, `{"messages":[{}],"expected_offset":{%s}}`, strings.Join(offsets, ",")), splitRequest),
	}
}

// expiryLimits are the periods after which the server forgets something. Exceeding them causes no error.
func expiryLimits() []limit {
	after := func(l limit, effect, advice string) limit {
		l.effect, l.advice = effect, advice
		return l
	}
	return []limit{
		after(newLimit("retry with the same `Idempotency-Key`", asSpan, queue.IdempotencyWindow), "later ones are stored again",
			"Give up earlier, or use a producer's sequence."),
		after(newLimit("retry of a producer that has stored nothing since", asSpan, queue.ProducerWindow), "later ones are stored again",
			"Give up earlier."),
		after(newLimit("body in the event of a job", asSize, queue.MaxInlineJobBytes), "larger ones are passed by reference", "Use an SDK, which fetches them."),
		after(newLimit("presigned URL", asSpan, queue.PresignTTL), "400 or 403 of the object store", "Request a new one."),
	}
}
