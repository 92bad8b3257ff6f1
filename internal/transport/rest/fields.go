package rest

import (
	"errors"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// renameField replaces the field name of a use case's error by the one that the call has for it.
func renameField(err error, from, to string) error {
	var e *queue.Error
	if !errors.As(err, &e) || e.Field != from {
		return err
	}
	renamed := *e
	renamed.Field = to
	if rest, ok := strings.CutPrefix(e.Message, from+": "); ok {
		renamed.Message = to + ": " + rest
	}
	return &renamed
}

// withinEntry removes the prefix "messages[3]." from the field of an entry's error, which is redundant in the
// entry's result.
func withinEntry(err error, list string) error {
	var e *queue.Error
	if !errors.As(err, &e) {
		return err
	}
	rest, ok := strings.CutPrefix(e.Field, list+"[")
	if !ok {
		return err
	}
	_, field, ok := strings.Cut(rest, "].")
	if !ok {
		return err
	}
	return renameField(err, e.Field, field)
}
