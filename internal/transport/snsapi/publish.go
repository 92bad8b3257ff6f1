package snsapi

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxEntries      = 10
	maxEntryIDBytes = 80
	maxSubjectChars = 100
	// maxAttributes leaves space for Spillway's own headers within queue.MaxHeaders.
	maxAttributes = 50
)

// entry is a message to publish. Its byte slices are nil if absent.
type entry struct {
	ID         string                           `query:"Id"`
	Body       []byte                           `query:"Message"`
	Subject    []byte                           `query:"Subject"`
	Structure  string                           `query:"MessageStructure"`
	Attributes map[string]awsapi.AttributeValue `query:"MessageAttributes"`
	DedupID    []byte                           `query:"MessageDeduplicationId"`
	Group      []byte                           `query:"MessageGroupId"`

	// The entry's result.
	identity sqsmsg.Identity
	sequence string
	err      error
}

func (c *request) publish() error {
	entries := make([]entry, 1)
	if err := c.query.Decode(c.schema, &entries[0]); err != nil {
		return err
	}
	if err := c.produce(entries, false); err != nil {
		return err
	}
	c.renderPublished(&entries[0])
	return nil
}

func (c *request) publishBatch() error {
	entries := c.in.Entries
	if err := checkBatch(entries); err != nil {
		return err
	}
	if err := c.produce(entries, true); err != nil {
		return err
	}
	render := func(failed bool, fields func(*entry)) {
		for i := range entries {
			if e := &entries[i]; (e.err != nil) == failed {
				c.out.Parent("member", func() { c.out.Text("Id", e.ID); fields(e) })
			}
		}
	}
	c.out.Parent("Successful", func() { render(false, c.renderPublished) })
	c.out.Parent("Failed", func() { render(true, c.renderFailed) })
	return nil
}

func (c *request) renderPublished(e *entry) {
	c.out.Element("MessageId", e.identity.AppendMessageID(make([]byte, 0, 64)))
	c.out.Text("SequenceNumber", e.sequence)
}

func (c *request) renderFailed(failed *entry) {
	e := c.errorOf(failed.err)
	if !e.SenderFault() {
		c.entryErr = cmp.Or(c.entryErr, failed.err)
	}
	c.x.NoteFailedEntry(e.Code)
	c.out.Text("Code", e.Code)
	c.out.Text("Message", awsapi.Printable(e.Message))
	c.out.Text("SenderFault", strconv.FormatBool(e.SenderFault() && e.Code != errThrottled.code))
}

// produce stores the entries with one produce request. As in SNS, one invalid entry fails them all. The request also
// fails if no entry was stored, because SDKs retry requests but not entries.
func (c *request) produce(entries []entry, batch bool) error {
	if err := c.x.AdmitSend(c.at.topic); err != nil {
		return err
	}
	m, err := requireSNS(c.Catalog.Open(c.ctx, c.at.topic))
	if err != nil {
		return err
	}
	messages, total := make([]produce.Message, len(entries)), 0
	for i := range entries {
		position := 0
		if batch {
			position = i + 1
		}
		var size int
		if messages[i], size, err = c.message(m, &entries[i], position); err != nil {
			return err
		}
		total += size
	}
	switch limit := maxMessageBytes(m); {
	case total > limit && batch:
		return errBatchTooLong.with("The length of all the messages put together is more than the limit.")
	case total > limit:
		return invalid("Message too long")
	}
	// After a change of FifoThroughputScope, the IDs of the old scope count until their window ends.
	changed := m.Topic.Modified != m.Topic.Created && c.Clock.Millis() < m.Topic.Modified.Add(m.Topic.Config.DedupWindow+queue.ClockSlack)
	produced, err := c.Produce.Produce(c.ctx, produce.Request{Topic: c.at.topic, Messages: messages, DedupBothScopes: messages[0].DedupPerKey && changed})
	if err != nil {
		return err
	}
	if c.AwaitQueues {
		c.awaitQueues(produced.Runs)
	}
	for _, run := range produced.Runs {
		for k := range run.Count {
			e := &entries[run.First+k]
			e.identity, e.err = sqsmsg.Identity{ID: run.ID, Created: run.Created}, run.Err
			e.identity.ID.Offset += queue.Offset(k)
			if e.err == nil && isFIFO(m) {
				e.sequence, e.err = c.SequenceNumber(c.ctx, m, e.identity)
			}
		}
	}
	if slices.ContainsFunc(entries, func(e entry) bool { return e.err == nil }) {
		return nil
	}
	return entries[0].err
}

// message validates an entry, and returns its stored form and its size. position counts from 1, and is 0 without a batch.
func (c *request) message(m *catalog.Map, e *entry, position int) (produce.Message, int, error) {
	attributes, size, err := messageAttributes(e.Attributes, position)
	if err := cmp.Or(checkContent(e), err, checkFIFO(m, e)); err != nil {
		return produce.Message{}, 0, err
	}
	content := snsmsg.Message{Body: e.Body, Subject: string(e.Subject), Attributes: attributes, Structured: e.Structure == "json", Trace: awsapi.Trace(c.x.Request)}
	// A native default_delay does not apply, because a delayed message has no ID from which to derive its MessageId.
	out := produce.Message{Key: e.Group, HasDelay: true}
	out.Headers, out.Body = content.Encode()
	if isFIFO(m) {
		out.DedupID, out.DedupPerKey = string(e.DedupID), attributeOf(m, attrThroughputScope) == scopeGroup
		if e.DedupID == nil {
			sum := sha256.Sum256(e.Body)
			out.DedupID = hex.EncodeToString(sum[:])
		}
	}
	return out, size + len(e.Body), nil
}
