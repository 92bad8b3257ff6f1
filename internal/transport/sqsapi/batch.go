package sqsapi

import (
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

// maxEntries bounds the entries of a batch, and the messages of a receive.
const maxEntries = 10

// single turns a function that handles entries, and stores their errors in them, into an action on one message.
func single(do func(*request, []entry) error) func(*request) error {
	return func(c *request) error {
		entries := c.in.entry()
		if err := do(c, entries); err != nil {
			return err
		}
		return entries[0].err
	}
}

// batched is like single, for a batch action.
func batched(do func(*request, []entry) error) func(*request) error {
	return func(c *request) error {
		if err := c.beginBatch(); err != nil {
			return err
		}
		if err := do(c, c.in.Entries); err != nil {
			return err
		}
		return c.renderBatch(func(int) {})
	}
}

func (c *request) beginBatch() error {
	c.batch = true
	entries := c.in.Entries
	switch n := len(entries); {
	case n == 0:
		return errEmptyBatch.with("There should be at least one %sRequestEntry in the request.", c.action.name)
	case n > maxEntries:
		return errTooManyEntries.with("Maximum number of entries per request are %d. You have sent %d.", maxEntries, n)
	}
	for i := range entries {
		if !isName(entries[i].ID) {
			return errEntryID.with("A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at most 80 letters long.")
		}
		for j := range i {
			if entries[j].ID == entries[i].ID {
				return errIDsNotDistinct.with("Id %s repeated.", entries[i].ID)
			}
		}
	}
	return nil
}

// renderBatch renders the result of each entry. fields renders the extra fields of a successful entry. If all entries
// failed through no fault of the caller, the whole request fails, because SDKs retry requests but not entries.
func (c *request) renderBatch(fields func(i int)) error {
	entries, element := c.in.Entries, c.action.name+"ResultEntry"
	if !slices.ContainsFunc(entries, func(e entry) bool { return e.err == nil || isPermanent(c.errorOf(e.err)) }) {
		return entries[0].err
	}
	c.out.list("Successful", func() {
		for i := range entries {
			if entries[i].err == nil {
				c.out.item(element, func() { c.out.text("Id", entries[i].ID); fields(i) })
			}
		}
	})
	c.out.list("Failed", func() {
		for i := range entries {
			if entries[i].err != nil {
				c.out.item("BatchResultErrorEntry", func() { c.renderFailedEntry(&entries[i]) })
			}
		}
	})
	return nil
}

// isPermanent reports whether an error is the caller's fault, so that a retry cannot succeed.
func isPermanent(e *Error) bool { return e.SenderFault() && e.Code != errThrottled.code }

func (c *request) renderFailedEntry(failed *entry) {
	e := c.errorOf(failed.err)
	if !e.SenderFault() && c.entryErr == nil {
		c.entryErr = failed.err
	}
	c.x.NoteFailedEntry(e.Code)
	c.out.text("Id", failed.ID)
	c.out.literal("SenderFault", strconv.FormatBool(isPermanent(e)))
	c.out.text("Code", e.Code)
	c.out.text("Message", awsapi.Printable(e.Message))
}
