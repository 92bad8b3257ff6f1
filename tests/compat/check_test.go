package compat

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// check holds that everything stored fits together, whichever version wrote it.
func (n *node) check(t *testing.T) {
	t.Helper()
	_, err := n.system.Check(t.Context(), n.records.(meta.Scanner), nil, fsck.Options{Data: true}, found{t})
	must(t, err)
}

// found is a fsck.Sink.
type found struct{ *testing.T }

func (f found) Found(one *fsck.Finding) error {
	f.Errorf("fsck: %+v", *one)
	return nil
}

func (f found) Progress(*fsck.Summary) error { return nil }
