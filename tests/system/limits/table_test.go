package limits

import (
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func count(n int) (float64, string) {
	text := fmt.Sprint(n)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return float64(n), text
}

func size(n int64) (float64, string) {
	for i, unit := range []string{"GiB", "MiB", "KiB"} {
		if one := int64(1) << (30 - 10*i); n >= one && n%one == 0 {
			return float64(n), fmt.Sprintf("%d %s", n/one, unit)
		}
	}
	return float64(n), fmt.Sprintf("%d bytes", n)
}

func span(d time.Duration) (float64, string) {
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

// row takes the number and its text as count, size and span give them.
func row(name string, most float64, shown string) limit {
	return limit{name: name, most: most, shown: shown}
}

func (l limit) when(over request, advice string) limit {
	l.over, l.advice = over, advice
	return l
}

func named[N int | int64 | time.Duration](name string, of func(N) (float64, string), n N) limit {
	most, shown := of(n)
	return row(name, most, shown)
}

const (
	shorter  = "Use a shorter one."
	divide   = "Make several calls."
	smaller  = "Ask for less."
	byUpload = "Upload the body and send a reference."
)

func ofMessages() []limit {
	headers := make([]string, queue.MaxHeaders+1)
	for i := range headers {
		headers[i] = fmt.Sprintf(`"h%d":""`, i)
	}
	return []limit{
		named("body of a message, by default", size, queue.DefaultMaxMessageBytes).when(
			one(`"body":"%s"`, letters(queue.DefaultMaxMessageBytes+1)), "Raise the topic's `max_message_bytes`, or upload the body and send a reference."),
		named("`max_message_bytes` of a topic", size, queue.MaxInlineMessageBytes).when(
			put(topics+"a", `{"max_message_bytes":%d}`, queue.MaxInlineMessageBytes+1), byUpload),
		named("uploaded object", size, queue.MaxUploadBytes).when(
			post(orders+"/uploads", `{"objects":[{"size":%d}]}`, int64(queue.MaxUploadBytes)+1), "Divide the body."),
		named("body of a request", size, queue.MaxRequestBytes).when(
			one(`"body":"%s"`, letters(queue.MaxRequestBytes)), divide),
		named("messages of a produce call, records of a batch", count, queue.MaxBatchRecords).when(
			post(messages, `{"messages":[%s]}`, entries(queue.MaxBatchRecords+1, "{}")), divide),
		named("references of a call, uploads of a call", count, queue.MaxReferences).when(
			post(orders+"/references", `{"references":[%s]}`, entries(queue.MaxReferences+1, "{}")), divide),
		named("key", size, queue.MaxKeyBytes).when(one(`"key":"%s"`, letters(queue.MaxKeyBytes+1)), "Use a hash of it."),
		named("headers of a message", count, queue.MaxHeaders).when(one(`"headers":{%s}`, strings.Join(headers, ",")), "Put them into the body."),
		named("names and values of a message's headers together", size, queue.MaxHeadersBytes).when(
			one(`"headers":{"h":"%s"}`, letters(queue.MaxHeadersBytes)), "Put them into the body."),
		named("name of a header", size, queue.MaxHeaderNameBytes).when(one(`"headers":{"%s":""}`, letters(queue.MaxHeaderNameBytes+1)), shorter),
		named("`dedup_id`", size, queue.MaxDedupIDBytes).when(one(`"dedup_id":"%s"`, letters(queue.MaxDedupIDBytes+1)), shorter),
		named("delay of a message, by default", span, queue.DefaultMaxDelay).when(
			one(`"delay":%v`, queue.DefaultMaxDelay.Seconds()+1), "Raise the topic's `max_delay`."),
		named("`max_delay` of a topic", span, queue.MaxMaxDelay).when(
			put(topics+"a", `{"max_delay":%v}`, queue.MaxMaxDelay.Seconds()+1), "Send the message later."),
		named("`ttl` of a message", span, queue.MaxTTL).when(one(`"ttl":%v`, queue.MaxTTL.Seconds()+1), "Leave it out: the message does not expire."),
		named("`retention.age` of a topic", span, queue.MaxTTL).when(
			put(topics+"a", `{"retention":{"age":%v}}`, queue.MaxTTL.Seconds()+1), "Use 0: messages have no age then at which they are dropped."),
		named("id of a producer", size, queue.MaxProducerIDBytes).when(
			post(messages, `{"messages":[{}],"producer":{"id":"%s","sequence":1}}`, letters(queue.MaxProducerIDBytes+1)), shorter),
		named("`Idempotency-Key`", size, queue.MaxIdempotencyKeyBytes).when(
			request{"POST", messages, `{"messages":[{}]}`, []string{wire.HeaderIdempotencyKey, letters(queue.MaxIdempotencyKeyBytes + 1)}}, shorter),
	}
}

func ofTheRest() []limit {
	attributes := make([]string, queue.MaxAttributes+1)
	for i := range attributes {
		attributes[i] = fmt.Sprintf(`"a%d":""`, i)
	}
	return []limit{
		named("messages of a claim", count, queue.MaxClaimMessages).when(post(billing+"/claims", `{"max_messages":%d}`, queue.MaxClaimMessages+1), "Claim again."),
		named("bodies of a claim", size, queue.MaxClaimBytes).when(
			post(billing+"/claims", `{"max_bytes":%d}`, queue.MaxClaimBytes+1), "Claim again, or with `deliver` set to `reference`."),
		named("`wait` of a claim", span, queue.MaxWait).when(post(billing+"/claims", `{"wait":%v}`, queue.MaxWait.Seconds()+1), "Claim again."),
		named("visibility timeout", span, queue.MaxVisibilityTimeout).when(
			post(billing+"/claims", `{"visibility_timeout":%v}`, queue.MaxVisibilityTimeout.Seconds()+1), "Extend the claim."),
		named("receipts of a call", count, queue.MaxReceipts).when(post(billing+"/ack", `{"receipts":[%s]}`, entries(queue.MaxReceipts+1, `""`)), divide),
		named("receipts of a claim", count, queue.MaxClaimReceipts).when(
			post(billing+"/claims", `{"ack":[%s]}`, entries(queue.MaxClaimReceipts+1, `""`)), "Acknowledge the others in a call of their own."),
		named("messages in flight of a subscription in a segment, by default", count, queue.DefaultMaxInFlight).when(
			post(billing+"/claims", ""), "Acknowledge or release some, or raise the subscription's `max_in_flight`."),
		named("`max_in_flight` of a subscription, for each segment", count, queue.MaxMaxInFlight).when(
			put(orders+"/subscriptions/a", `{"max_in_flight":%d}`, queue.MaxMaxInFlight+1), "Use more segments."),
		named("`max_in_flight_per_key` of a subscription", count, queue.MaxMaxInFlightPerKey).when(
			put(orders+"/subscriptions/a", `{"max_in_flight_per_key":%d}`, queue.MaxMaxInFlightPerKey+1), "Leave it out: there is no limit then."),
		named("`filter` of a subscription, as JSON", size, queue.MaxFilterBytes).when(
			put(orders+"/subscriptions/a", `{"filter":{"headers":{"a":[%q]}}}`, letters(queue.MaxFilterBytes)), "Use prefixes or ranges."),
		named("`max_deliveries` of a subscription", count, queue.MaxDeliveries).when(
			put(orders+"/subscriptions/a", `{"max_deliveries":%d,"dead_letter_topic":"dead"}`, queue.MaxDeliveries+1), "Leave it out: there is no limit then."),
		named("steps of `backoff`", count, queue.MaxBackoffSteps).when(
			put(orders+"/subscriptions/a", `{"backoff":[%s]}`, entries(queue.MaxBackoffSteps+1, "1")), "The last step holds for all further deliveries."),
		named("subscriptions of a topic", count, queue.MaxSubscriptions).when(put(orders+"/subscriptions/b", "{}"), "Delete some that nobody uses, or use several topics."),
		named("name of a topic or subscription", size, queue.MaxNameBytes).when(put(topics+letters(queue.MaxNameBytes+1), `{}`), shorter),
		named("open segments of a topic", count, queue.MaxSegments).when(put(topics+"a", `{"scaling":{"min_segments":%d}}`, queue.MaxSegments+1), "Use several topics."),
		named("parts of a split, segments of a merge", count, queue.MaxSplit).when(
			post(orders+"/segments/0123456789abcdef/split", `{"into":%d}`, queue.MaxSplit+1), "Split the parts."),
		named("attributes of a topic", count, queue.MaxAttributes).when(put(topics+"a", `{"attributes":{%s}}`, strings.Join(attributes, ",")), "Use fewer."),
		named("names and values of a topic's attributes together", size, queue.MaxAttributesBytes).when(
			put(topics+"a", `{"attributes":{"a":"%s"}}`, letters(queue.MaxAttributesBytes)), "Use fewer."),
		named("`limit` of a listing", count, queue.MaxPageSize).when(request{method: "GET", path: fmt.Sprintf("/v1/topics?limit=%d", queue.MaxPageSize+1)}, "Go on with `next_cursor`."),
	}
}

// relatives make a topic with as many links and forks as it may have, of which one begins the longest chain.
func relatives() []request {
	calls := []request{put(topics+"chain0", `{}`)}
	for i := range queue.MaxLinks {
		calls = append(calls, put(fmt.Sprint("/v1/links/link", i), `{"target":"chain0"}`))
	}
	for i := range queue.MaxForkDepth {
		calls = append(calls, post(fmt.Sprintf("%schain%d/fork", topics, i), `{"to":"chain%d"}`, i+1))
	}
	for i := 1; i < queue.MaxForks; i++ {
		calls = append(calls, post(topics+"chain0/fork", `{"to":"fork%d"}`, i))
	}
	return calls
}

func ofStreams() []limit {
	offsets := make([]string, queue.MaxExpectedOffsets+1)
	for i := range offsets {
		offsets[i] = fmt.Sprintf(`"%016d":0`, i)
	}
	return []limit{
		named("links to a topic", count, queue.MaxLinks).when(put("/v1/links/a", `{"target":"chain0"}`), "Delete some."),
		named("forks of a topic", count, queue.MaxForks).when(post(topics+"chain0/fork", `{"to":"a"}`), "Delete some, and wait for some hours."),
		named("forks of forks in a chain", count, queue.MaxForkDepth).when(
			post(fmt.Sprintf("%schain%d/fork", topics, queue.MaxForkDepth), `{"to":"a"}`), "Export the topic and import it."),
		named("token of a fence", size, queue.MaxFenceTokenBytes).when(put(orders+"/fence", `{"token":"%s"}`, letters(queue.MaxFenceTokenBytes+1)), shorter),
		named("segments in `expected_offset`", count, queue.MaxExpectedOffsets).when(
			post(messages, `{"messages":[{}],"expected_offset":{%s}}`, strings.Join(offsets, ",")), divide),
	}
}

// ofMemory are the times after which something is forgotten, which is no error.
func ofMemory() []limit {
	after := func(l limit, effect, advice string) limit {
		l.effect, l.advice = effect, advice
		return l
	}
	return []limit{
		after(named("retry with the same `Idempotency-Key`", span, queue.IdempotencyWindow), "later ones are stored again", "Give up earlier, or use a producer's sequence."),
		after(named("retry of a producer that has stored nothing since", span, queue.ProducerWindow), "later ones are stored again", "Give up earlier."),
		after(named("presigned URL", span, queue.PresignTTL), "400 or 403 of the object store", "Ask for a new one."),
	}
}
