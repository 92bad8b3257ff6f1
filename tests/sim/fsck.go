package sim

import (
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/system"
)

// fsck holds that a check finds nothing wrong but leftovers, which collect judges.
func (w *world) fsck() {
	if w.result.Finding != nil {
		return
	}
	system := system.New(system.Deps{Meta: w.truth, Blob: w.bodies, PayloadTTL: true})
	_, err := system.Check(w.background(), w.truth, nil, fsck.Options{Data: true}, &checked{w})
	if err != nil {
		w.find("fsck", "it ends with %v", err)
	}
}

// checked takes what a check finds.
type checked struct{ w *world }

// Found implements fsck.Sink.
func (c *checked) Found(f *fsck.Finding) error {
	if !f.Harmless {
		c.w.find("fsck", "%+v", *f)
	}
	return nil
}

// Progress implements fsck.Sink.
func (c *checked) Progress(*fsck.Summary) error { return nil }
