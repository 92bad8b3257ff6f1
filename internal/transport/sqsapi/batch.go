package sqsapi

import (
	"slices"
	"strconv"
)

// maxEntries bounds the entries of a batch, and the messages of a receive.
const maxEntries = 10

// single makes an action of a function that works on entries, and notes their errors in them.
func single(do func(*call, []entry) error) func(*call) error {
	return func(c *call) error {
		entries := c.in.entry()
		if err := do(c, entries); err != nil {
			return err
		}
		return entries[0].err
	}
}

// batched is single for a batch.
func batched(do func(*call, []entry) error) func(*call) error {
	return func(c *call) error {
		if err := c.beginBatch(); err != nil {
			return err
		}
		if err := do(c, c.in.Entries); err != nil {
			return err
		}
		return c.answerBatch(func(int) {})
	}
}

func (c *call) beginBatch() error {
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

// answerBatch lists the entries; fields adds to those that succeeded. If a store failed all of them, that is the error of the
// call: SDKs try calls again, but not entries.
func (c *call) answerBatch(fields func(i int)) error {
	entries, element := c.in.Entries, c.action.name+"ResultEntry"
	if !slices.ContainsFunc(entries, func(e entry) bool { return e.err == nil || callersFault(c.errorOf(e.err)) }) {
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
				c.out.item("BatchResultErrorEntry", func() { c.failedEntry(&entries[i]) })
			}
		}
	})
	return nil
}

// callersFault reports whether sending an entry again is in vain.
func callersFault(e *Error) bool { return e.senderFault() && e.Code != errThrottled.code }

func (c *call) failedEntry(failed *entry) {
	e := c.errorOf(failed.err)
	if !e.senderFault() && c.entryErr == nil {
		c.entryErr = failed.err
	}
	c.out.text("Id", failed.ID)
	c.out.literal("SenderFault", strconv.FormatBool(callersFault(e)))
	c.out.text("Code", e.Code)
	c.out.text("Message", printable(e.Message))
}
