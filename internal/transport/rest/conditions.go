package rest

import (
	"errors"
	"fmt"
	"net/url"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// batchConditions reads what an encoded batch has no place for. The offsets are in the query because older servers refuse
// parameters that they do not know; they would ignore a header, and append.
func batchConditions(c *call) (fence string, expected wire.Offsets, err error) {
	if tokens := c.Header.Values(wire.HeaderFence); len(tokens) > 0 {
		if fence, err = url.PathUnescape(tokens[0]); err != nil || len(tokens) > 1 {
			return "", nil, queue.Invalid(wire.HeaderFence, nil, "must be given once, percent-encoded")
		}
	}
	if c.query.has(wire.QueryExpectedOffset) {
		expected, err = wire.ParseOffsets(wire.QueryExpectedOffset, c.query.text(wire.QueryExpectedOffset))
	}
	return fence, expected, err
}

// jsonConditions refuses conditions of a call with a JSON body that would have no effect.
func jsonConditions(c *call, expected wire.Offsets) error {
	switch {
	case c.query.has(wire.QueryExpectedOffset):
		return queue.Invalid(wire.QueryExpectedOffset, nil, "is a parameter for encoded batches only; a JSON body has a field of that name")
	case len(c.Header.Values(wire.HeaderFence)) > 0:
		return queue.Invalid(wire.HeaderFence, nil, "is for encoded batches only; a JSON body has the field fence")
	case expected != nil && len(expected) == 0:
		return queue.Invalid("expected_offset", 1, "must name at least one segment")
	}
	return nil
}

// allValid is the first error of the entries of a list, as that of the whole call: it names the entry.
func allValid(list string, errs []error) error {
	for i, err := range errs {
		if e, ok := errors.AsType[*queue.Error](err); ok {
			return renameField(err, e.Field, fmt.Sprintf("%s[%d].%s", list, i, e.Field))
		}
	}
	return nil
}
