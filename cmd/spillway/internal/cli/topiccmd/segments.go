package topiccmd

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/lineage"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type segmentsFlags struct {
	all              bool
	out, since, sort string
	from             time.Time
}

// SegmentsCommand returns `spillway segments`.
func SegmentsCommand(env *app.Env) *cobra.Command {
	var f segmentsFlags
	c := env.APICommand("segments TOPIC", "Show, draw, split and merge the segments of a topic",
		func(ctx context.Context, s *app.Connection, args []string) error {
			if err := f.check(env); err != nil {
				return err
			}
			return showSegments(ctx, env, s, args[0], f)
		})
	c.Long = `Show the segments of a topic: the range of the 65,536 key slots that each one owns, its load, and its
predecessors. --out also draws them as a chart, with time from left to right, slots from bottom to top, and
each segment colored by its load.

To show a topic named split or merge: spillway segments -- split`
	c.Example = `  spillway segments orders --all
  spillway segments orders --out orders.svg --since 2h
  spillway segments split orders 0123456789abcdef --into 4 --dry-run`
	fs := c.Flags()
	fs.BoolVar(&f.all, "all", false, "include sealed segments")
	fs.StringVar(&f.sort, "sort", "", "with the `order` load, list the busiest open segment first")
	fs.StringVar(&f.out, "out", "", "draw all segments into this .svg or .png `file`")
	fs.StringVar(&f.since, "since", "", "start the chart at this `time`, or this long ago (default: when the topic was created)")
	c.AddCommand(segmentsSplit(env), segmentsMerge(env))
	return c
}

// check validates the flags, and parses --since.
func (f *segmentsFlags) check(env *app.Env) error {
	if kind := strings.ToLower(filepath.Ext(f.out)); f.out != "" && kind != ".svg" && kind != ".png" {
		return exit.Usagef("--out: %q must end in .svg or .png", f.out)
	}
	switch {
	case f.sort != "" && f.sort != "load":
		return exit.Usagef("--sort: must be load")
	case f.sort != "" && (f.all || f.out != ""):
		return exit.Usagef("--sort lists only the open segments, so it cannot be combined with --all or --out")
	}
	if f.since == "" {
		return nil
	}
	if f.out == "" {
		return exit.Usagef("--since needs --out: it sets the start of the chart")
	}
	p, err := env.ParseTimePosition("--since", f.since)
	if err != nil {
		return err
	}
	if p.Word == client.Latest {
		return exit.Usagef("--since: there is nothing to draw after now")
	}
	f.from = p.Time.Millis().Time() // zero for earliest
	return nil
}

func showSegments(ctx context.Context, env *app.Env, s *app.Connection, topic string, f segmentsFlags) error {
	listing := s.Client.OpenSegments
	if f.all || f.out != "" {
		listing = s.Client.Segments
	}
	if f.sort != "" {
		listing = s.Client.BusiestSegments
	}
	list, err := app.Collect(listing(ctx, topic), 0)
	if err != nil {
		return err
	}
	if f.out != "" {
		if err := drawSegments(ctx, env, s, topic, f, list); err != nil {
			return err
		}
	}
	columns := []string{"SEGMENT", "SLOTS", "STATE", "EPOCH", "FIRST", "NEXT", "BYTES", "RATE", "LOAD", "CREATED"}
	if f.all { // the history in creation order, with predecessors and successors
		columns = append(columns, "SEALED", "FROM", "INTO")
		if !s.JSON { // the server orders the segments of one split by their random IDs
			slices.SortStableFunc(list, func(a, b *client.Segment) int {
				return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Range.Lo, b.Range.Lo))
			})
		}
	} else if f.sort == "" { // the open segments in slot order
		list = slices.DeleteFunc(list, func(seg *client.Segment) bool { return seg.State != "open" })
		slices.SortFunc(list, func(a, b *client.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	}
	return app.PrintList(s, list, columns, func(seg *client.Segment) []any {
		rate, load := seg.Mean, fmt.Sprintf("%.2f", seg.Mean.Score)
		if seg.Load != nil {
			rate, load = seg.Load.Last, fmt.Sprintf("%.2f", seg.Load.Score)
			if seg.Load.Hot {
				load += " hot"
			}
		}
		row := []any{
			seg.ID, seg.Range, seg.State, seg.Epoch, seg.FirstOffset, seg.NextOffset, seg.Bytes,
			units.FormatCount(rate.MessagesPerSecond) + "/s", load, seg.CreatedAt,
			seg.SealedAt, render.JoinIDs(seg.Predecessors), render.JoinIDs(seg.Successors),
		}
		return row[:len(columns)]
	})
}

// drawSegments writes a chart of a topic's segments to --out.
func drawSegments(ctx context.Context, env *app.Env, s *app.Connection, topic string, f segmentsFlags, list []*client.Segment) error {
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return err
	}
	h := &lineage.History{
		Topic: topic, Policy: t.Scaling, Segments: list, Hot: map[queue.SegmentID]bool{}, From: f.from, To: time.Now(),
	}
	for e, err := range s.Client.Events(ctx, topic) {
		if err != nil {
			return err
		}
		if e.Action == "hot" {
			for _, id := range e.Segments {
				h.Hot[id] = true
			}
		}
	}
	write := h.SVG
	if strings.EqualFold(filepath.Ext(f.out), ".png") {
		write = h.PNG
	}
	if err := app.WriteFile("--out", f.out, write); err != nil {
		return err
	}
	_, _ = fmt.Fprintf(env.Stderr, "drew %s\n", f.out)
	return nil
}

func segmentsSplit(env *app.Env) *cobra.Command {
	var o client.SplitOptions
	var at []uint
	var c *cobra.Command
	c = env.APICommand("split TOPIC SEGMENT", "Split an open segment (into two by default)",
		func(ctx context.Context, s *app.Connection, args []string) error {
			into := c.Flags().Changed("into")
			switch {
			case into && (o.Into < 2 || o.Into > queue.MaxSplit):
				return exit.Usagef("--into: must be 2 to %d", queue.MaxSplit)
			case into && len(at) > 0:
				return exit.Usagef("--into cannot be used with --at")
			}
			o.At = nil // this function runs again on a retry
			for _, slot := range at {
				if slot >= queue.Slots {
					return exit.Usagef("--at: slot %d does not exist; slots are 0 to %d", slot, queue.Slots-1)
				}
				o.At = append(o.At, queue.Slot(slot))
			}
			change, err := s.Client.Split(ctx, args[0], queue.SegmentID(args[1]), o)
			if err != nil {
				return err
			}
			return printChange(s, change)
		})
	c.Example = `  spillway segments split orders 0123456789abcdef --into 4
  spillway segments split orders 0123456789abcdef --at 20000 --at 40000 --dry-run`
	fs := c.Flags()
	fs.IntVar(&o.Into, "into", 0, "number of parts, each with an equal share of the recent load (default 2)")
	fs.UintSliceVar(&at, "at", nil, "first `slot` of a new part; may be repeated, in ascending order")
	fs.BoolVar(&o.DryRun, "dry-run", false, "only print what would change")
	return c
}

func segmentsMerge(env *app.Env) *cobra.Command {
	var o client.MergeOptions
	c := env.APICommand("merge TOPIC SEGMENT SEGMENT...", "Merge adjacent open segments into one",
		func(ctx context.Context, s *app.Connection, args []string) error {
			var ids []queue.SegmentID
			for _, word := range args[1:] {
				ids = append(ids, queue.SegmentID(word))
			}
			change, err := s.Client.Merge(ctx, args[0], ids, o)
			if err != nil {
				return err
			}
			return printChange(s, change)
		})
	c.Example = "  spillway segments merge orders 0123456789abcdef fedcba9876543210 --dry-run"
	c.Flags().BoolVar(&o.DryRun, "dry-run", false, "only print what would change")
	return c
}

// printChange prints the result of a split or merge.
func printChange(s *app.Connection, c *client.SegmentChange) error {
	rows := [][2]any{{strings.ToUpper(c.Action), "SLOTS"}}
	for i, r := range c.Ranges {
		made := "(dry run)"
		if i < len(c.Made) {
			made = string(c.Made[i])
		}
		rows = append(rows, [2]any{made, r})
	}
	return s.Print(c, rows)
}
