package fsckreport

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/config/units"
)

// Result is the JSON output of `spillway fsck`.
type Result struct {
	// Checked is a folder, a server URL, a backup, or the names of shared storage.
	Checked  string          `json:"checked"`
	Findings []*fsck.Finding `json:"findings"`
	Summary  *fsck.Summary   `json:"summary"`
	Backup   *Backup         `json:"backup,omitempty"`
}

// Backup describes the state that `spillway fsck --backup` has restored.
type Backup struct {
	Time       string  `json:"time"`
	AgeSeconds float64 `json:"age_seconds"`
	// Unrestorable has an element for each finding about the history.
	Unrestorable []UnrestorableTimes `json:"unrestorable,omitempty"`
}

// UnrestorableTimes includes From but not Until, which is empty if no later time can be restored.
type UnrestorableTimes struct {
	Generation string `json:"generation"`
	From       string `json:"from"`
	Until      string `json:"until,omitempty"`
}

// Printer prints findings as they arrive, or collects them for the JSON output.
type Printer struct {
	c      *app.Config
	w      io.Writer
	Result Result
	latest atomic.Pointer[fsck.Summary]
	// advice is the effect and fix that the latest findings share. It is printed once, after the last of them.
	advice string
}

// NewPrinter returns a Printer that writes to w in the output format of c.
func NewPrinter(c *app.Config, w io.Writer) *Printer {
	return &Printer{c: c, w: w, Result: Result{Findings: []*fsck.Finding{}}}
}

// Progress implements fsck.Sink.
func (o *Printer) Progress(s *fsck.Summary) error {
	now := *s
	o.latest.Store(&now)
	return nil
}

// State returns the position and the text of the progress bar.
func (o *Printer) State() (int64, string) {
	s := o.latest.Load()
	if s == nil {
		return 0, ""
	}
	return int64(s.Records + s.Objects), scannedText(s)
}

func scannedText(s *fsck.Summary) string {
	text := fmt.Sprintf("%s and %s, %s", render.Plural(s.Records, "record"), render.Plural(s.Objects, "object"),
		units.FormatBytes(float64(s.Bytes)))
	if s.Again {
		text += ", second scan"
	}
	return text
}

// Found implements fsck.Sink.
func (o *Printer) Found(f *fsck.Finding) error {
	if o.c.JSON {
		o.Result.Findings = append(o.Result.Findings, f)
		return nil
	}
	var where []string
	for _, part := range []struct{ name, value string }{{"topic", f.Topic}, {"subscription", f.Subscription}, {"segment", string(f.Segment)}} {
		if part.value != "" && (part.name != "segment" || f.First == "") {
			where = append(where, part.name+" "+part.value)
		}
	}
	switch {
	case f.Messages == 1 && f.First != "":
		where = append(where, "message "+f.First)
	case f.First != "":
		where = append(where, fmt.Sprintf("%s, %s to %s", render.MessageCount(f.Messages), f.First, f.Last))
	case f.Messages > 0:
		where = append(where, render.MessageCount(f.Messages))
	}
	if place := cmp.Or(f.File, f.Key); place != "" {
		where = append(where, place)
	}
	advice := fmt.Sprintf("%14s%s\n%14sfix: %s\n", "", f.Effect, "", render.Printable(f.Remedy))
	if f.Repaired {
		advice = fmt.Sprintf("%14srepaired\n", "")
	}
	if f.GaveUp != "" {
		advice = fmt.Sprintf("%14srepaired; gave up %s\n", "", render.Printable(f.GaveUp))
	}
	var b strings.Builder
	if o.advice != advice {
		b.WriteString(o.advice)
	}
	o.advice = advice
	fmt.Fprintf(&b, "%-12s  %s\n", f.Kind, render.Printable(f.Text))
	if len(where) > 0 {
		fmt.Fprintf(&b, "%14s%s\n", "", render.Printable(strings.Join(where, ", ")))
	}
	_, err := io.WriteString(o.w, b.String())
	return err
}

// LastAdvice returns the effect and fix of the last findings, which Found has not printed yet. End includes it.
func (o *Printer) LastAdvice() string { return o.advice }

// End returns the summary of the text output.
func (o *Printer) End() string {
	s := o.Result.Summary
	text := fmt.Sprintf("%schecked %s in %s: %s\n", o.advice, render.MessageCount(s.Messages), render.Plural(s.Topics, "topic"), scannedText(s))
	other := ""
	if s.Young > 0 {
		other = "else "
		text += fmt.Sprintf("nothing refers to %s (%s), but they are too recent to classify: "+
			"fsck reports them if they are still unreferenced after %s\n",
			render.Plural(s.Young, "object"), units.FormatBytes(float64(s.YoungBytes)), s.YoungUntil.Local().Format(time.RFC3339))
	}
	if s.Harm+s.Room == 0 {
		return text + "nothing " + other + "is wrong\n"
	}
	return text + fmt.Sprintf("%s of lost or wrong data, %s of wasted space\n", render.Plural(s.Harm, "finding"),
		render.Plural(s.Room, "finding"))
}
