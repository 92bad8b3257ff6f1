package rest

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// produceRaw stores the body of a request as one message. The senders of webhooks set only a URL and read only the
// status, so the query describes the message, and everything that would be a warning or the error of an entry fails the
// request.
func (s *server) produceRaw(c *requestContext) error {
	m, err := rawMessage(c)
	if err != nil {
		return err
	}
	buf, err := s.readSend(c)
	if err != nil {
		return err
	}
	defer s.bodies.put(buf)
	if m.Body, err = bodyOf(buf.Bytes(), nil); err != nil {
		return err
	}
	req := produce.Request{Topic: c.topic, Messages: []produce.Message{m}}
	if req.Idempotency, req.Fence, err = rawConditions(c, m.Body); err != nil {
		return withHeaderNames(err)
	}
	topic, err := s.sys.Catalog.Open(c.Context(), c.topic)
	if err != nil {
		return err
	}
	if err := s.applyAWSRules(c, topic, &req); err != nil {
		return err
	}
	result, err := s.sys.Produce.Produce(c.Context(), req)
	if err != nil {
		return withHeaderNames(trimEntryPrefix(err, "messages"))
	}
	refs, err := locateResults(result, 1)
	if err != nil {
		return err
	}
	run := refs[0].run
	if run.Err != nil {
		return withHeaderNames(trimEntryPrefix(run.Err, "messages"))
	}
	if run.Delayed != nil && topic.IsFIFOQueue() {
		time.Sleep(time.Millisecond) // delayed messages are ordered by time, so the sender's next one must be later
	}
	s.recordProduceResult(c.w, result)
	return s.writeJSON(c.w, http.StatusOK, resultOf(run, "messages", 0))
}

// rawMessage returns the message that the query and the headers of a request describe, without its body.
func rawMessage(c *requestContext) (m produce.Message, err error) {
	key, err := queryOrHeader(c, "key", "key_header", queue.MaxKeyBytes)
	if err != nil {
		return m, err
	}
	m.Key, m.MustWait = []byte(key), true
	if m.DedupID, err = queryOrHeader(c, "dedup_id", "dedup_id_header", queue.MaxDedupIDBytes); err != nil {
		return m, err
	}
	m.HasDelay = c.query.has("delay")
	if m.Delay, err = c.query.seconds("delay", queue.MaxMaxDelay); err != nil {
		return m, err
	}
	if c.query.has("deliver_at") {
		if m.DeliverAt, err = deliverAtOf(new(c.query.timeText("deliver_at")), m.HasDelay); err != nil {
			return m, err
		}
	}
	if m.TTL, err = c.query.seconds("ttl", queue.MaxTTL); err != nil {
		return m, err
	}
	if c.query.has("ttl") && m.TTL == 0 {
		return m, queue.Invalid("ttl", time.Millisecond.Seconds(), "must be at least 0.001 seconds")
	}
	m.Headers, err = copiedHeaders(c)
	return m, err
}

// queryOrHeader returns the value of the parameter direct, or that of the request header which the parameter indirect
// names. A missing header is an error, because the message would silently lose its order or its deduplication.
func queryOrHeader(c *requestContext, direct, indirect string, maxBytes int) (string, error) {
	field, value := direct, c.query.text(direct)
	if c.query.has(indirect) {
		if c.query.has(direct) {
			return "", queue.Invalid(indirect, nil, "cannot be combined with %s", direct)
		}
		name := c.query.text(indirect)
		var err error
		if value, err = namedHeader(c.Request, indirect, name); err != nil {
			return "", err
		}
		if value == "" {
			return "", queue.Invalid(indirect, nil, "the request has no header %s", name)
		}
		field = indirect
	}
	if len(value) > maxBytes {
		return "", queue.Invalid(field, maxBytes, "the value is longer than %d bytes", maxBytes)
	}
	return value, nil
}

// copiedHeaders returns Content-Type and the request headers that the parameter headers lists, under names in lower case.
func copiedHeaders(c *requestContext) (map[string]string, error) {
	names := []string{"Content-Type"}
	if list := c.query.text("headers"); list != "" {
		names = append(names, strings.SplitN(list, ",", queue.MaxHeaders+1)...)
	}
	if len(names) > queue.MaxHeaders {
		return nil, queue.Invalid("headers", queue.MaxHeaders-1, "names more than %d headers", queue.MaxHeaders-1)
	}
	headers := make(map[string]string, len(names))
	for _, name := range names {
		name = strings.ToLower(strings.TrimSpace(name))
		value, err := namedHeader(c.Request, "headers", name)
		if err != nil {
			return nil, err
		}
		if value != "" {
			headers[name] = value
		}
	}
	return headers, queue.ValidateHeaders("headers", headers)
}

// namedHeader returns the values of the request header that a query parameter names, separated by commas.
func namedHeader(r *http.Request, parameter, name string) (string, error) {
	switch {
	case name == "" || len(name) > queue.MaxHeaderNameBytes || strings.ContainsFunc(name, isOutsideHeaderNames):
		return "", queue.Invalid(parameter, nil, "%.64q is not the name of an HTTP header", name)
	case isCredentialHeader(name):
		return "", queue.Invalid(parameter, nil, "the header %s may hold a credential, so it is never stored", name)
	case strings.EqualFold(name, "Host"): // net/http removes it from the headers
		return r.Host, nil
	}
	value := strings.Join(r.Header.Values(name), ", ")
	if !utf8.ValidString(value) {
		return "", queue.Invalid(parameter, nil, "the header %s is not valid UTF-8", name)
	}
	return value, nil
}

// isOutsideHeaderNames reports whether a character cannot be part of a token (RFC 9110, 5.6.2).
func isOutsideHeaderNames(r rune) bool {
	return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r)
}

// isCredentialHeader guesses from its name whether a header holds a credential of the sender or of a proxy. Signatures
// of the body do not count, because a consumer needs them to verify the message.
func isCredentialHeader(name string) bool {
	words := strings.FieldsFunc(strings.ToLower(name), func(r rune) bool { return r == '-' || r == '_' || r == '.' })
	joined := strings.Join(words, "")
	isPart := func(part string) bool { return strings.Contains(joined, part) }
	return slices.Contains(words, "auth") || slices.ContainsFunc([]string{
		"authorization", "authentication", "cookie", "token", "secret", "password", "credential", "apikey", "accesskey", "jwt", "oidc",
	}, isPart)
}

// rawConditions reads the headers that make a request safe to retry, and its fencing token.
func rawConditions(c *requestContext, body []byte) (idempotency produce.Idempotency, fence string, _ error) {
	producer, err := headerProducer(c.Request)
	if err != nil {
		return idempotency, "", err
	}
	if idempotency, err = idempotencyOf(c.Request, producer, body); err != nil {
		return idempotency, "", err
	}
	if idempotency.BodyHash != "" { // the query is part of the message
		sum := sha256.Sum256([]byte(idempotency.BodyHash + "?" + c.URL.RawQuery))
		idempotency.BodyHash = hex.EncodeToString(sum[:])
	}
	fence, _, err = batchConditions(c)
	return idempotency, fence, err
}

// applyAWSRules completes a raw message as Publish does if the topic is an SNS topic, and as SendMessage does if it is
// an SQS queue.
func (s *server) applyAWSRules(c *requestContext, topic *catalog.Map, req *produce.Request) error {
	if sns := topic.Topic.Config.SNS; sns != nil {
		m := &req.Messages[0]
		m.DedupID = cmp.Or(m.DedupID, contentDedupID(sns.Attributes, m.Body))
		m.DedupPerKey = sns.Attributes["FifoThroughputScope"] == "MessageGroup"
	}
	if sub := topic.Subscriptions[record.SQSSubscription]; sub != nil {
		return s.applyQueueRules(c, sqsqueue.Queue{Map: topic, Subscription: sub}, req)
	}
	return nil
}

// applyQueueRules gives a raw message the deduplication and the delay of an SQS queue.
func (s *server) applyQueueRules(c *requestContext, q sqsqueue.Queue, req *produce.Request) (err error) {
	m := &req.Messages[0]
	switch {
	case q.FIFO() && m.Delay > 0:
		return queue.Invalid("delay", nil, produce.NoDelaysInFIFO)
	case q.FIFO() && m.DeliverAt > s.clock.Millis():
		return queue.Invalid("deliver_at", nil, produce.NoDelaysInFIFO)
	}
	if q.FIFO() && q.Subscription.SQS != nil {
		m.DedupID = cmp.Or(m.DedupID, contentDedupID(q.Subscription.SQS.Attributes, m.Body))
		m.DedupPerKey = q.DedupPerKey()
	}
	req.DedupSince, req.DedupBothScopes = q.DedupSince(), q.DedupBothScopes(s.clock.Millis())
	if !m.HasDelay && m.DeliverAt == 0 || q.FIFO() {
		if m.Delay, err = q.Delay(c.Context(), s.sys.Delay, s.clock); err != nil {
			return err
		}
		m.HasDelay, m.DeliverAt = true, 0
	}
	if m.Delay > 0 || m.DeliverAt != 0 {
		sqsqueue.SetHeader(m, sqsmsg.HeaderDelayed, q.DelayedMark(0, m, s.ids))
	}
	return nil
}

// contentDedupID returns the dedup ID that a FIFO queue or topic with these attributes derives from a body, or "".
func contentDedupID(attributes map[string]string, body []byte) string {
	if attributes["ContentBasedDeduplication"] != "true" {
		return ""
	}
	sum := sha256.Sum256(body)
	return hex.EncodeToString(sum[:])
}

// acceptsBasicAuth reports whether a request may present its token by basic authentication, which many senders of
// webhooks derive from their URL. A browser may not: it would remember the credentials, and add them to the posts of
// any other site.
func acceptsBasicAuth(r *http.Request) bool {
	below, ok := strings.CutPrefix(r.URL.EscapedPath(), "/v1/topics/")
	_, action, _ := strings.Cut(below, "/")
	isFromBrowser := r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != ""
	return ok && action == "raw" && r.Method == http.MethodPost && !isFromBrowser
}
