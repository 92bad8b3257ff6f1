package democmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/demo"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

// tempServer is an in-process server on a temporary folder.
type tempServer struct {
	*server.Server
	dir string
	// stop stops the server and removes the folder.
	stop func() error
}

func startTempServer(ctx context.Context, env *app.Env, startServer servercmd.StartFunc, base string) (*tempServer, error) {
	dir, err := os.MkdirTemp(base, "spillway-")
	if err != nil {
		return nil, err
	}
	s, err := startServer(context.WithoutCancel(ctx), servercmd.ServerOptions{Options: local.Options{
		Dir: dir, Listen: servercmd.AnyPort, Logger: slog.New(slog.DiscardHandler), Version: env.Version, Console: true,
	}})
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return &tempServer{s, dir, func() error { return errors.Join(servercmd.CloseServer(ctx, s, 0), os.RemoveAll(dir)) }}, nil
}

// DemoCommand returns `spillway demo`.
func DemoCommand(env *app.Env, startServer servercmd.StartFunc) *cobra.Command {
	o := demo.Options{Messages: 250_000, Producers: 3, Workers: 4}
	duration := units.NewDuration(10 * time.Second)
	var stay bool
	c := &cobra.Command{
		Use:   "demo",
		Short: "Produce and consume a burst of messages, and verify that none is lost",
		Long: `Produce and consume a burst of messages, and verify that none is lost.

The demo starts a server on a temporary folder. Producers upload batches of messages to the object store and
submit references; some messages are large and some are delayed. Workers consume them. Some handlers fail on
the first attempt, and their messages are delivered again.

At the end, the demo compares the result with an independent record and removes the folder. The exit code is 0
if no message was lost, duplicated or delivered early, and 1 otherwise.

With --stay, the server keeps running afterwards, and the demo prints the address of its web console. It then
simulates a small shop until it is interrupted: floods of clicks split a topic, a failing order blocks its
key, and declined payments become dead letters.`,
		RunE: func(c *cobra.Command, _ []string) error {
			o.Duration = duration.D
			if o.Duration <= 0 || o.Duration > time.Hour {
				return exit.Usagef("--duration: must be greater than 0 and at most 1h")
			}
			if err := cmp.Or(app.CheckRange("--messages", o.Messages, 1, 100_000_000), app.CheckRange("--producers", o.Producers, 1, 100),
				app.CheckRange("--workers", o.Workers, 1, 100)); err != nil {
				return err
			}
			return runDemo(c.Context(), env, startServer, o, stay)
		},
	}
	fs := c.Flags()
	fs.Int64Var(&o.Messages, "messages", o.Messages, "maximum number of messages to produce")
	fs.IntVar(&o.Producers, "producers", o.Producers, "number of producers")
	fs.IntVar(&o.Workers, "workers", o.Workers, "number of consumers")
	fs.Var(&duration, "duration", "maximum time to produce")
	fs.BoolVar(&stay, "stay", false, "keep running afterwards, with a moderate load to watch in the web console")
	app.IgnoresFlag(c, "endpoint", "the demo starts its own server")
	return c
}

func runDemo(ctx context.Context, env *app.Env, startServer servercmd.StartFunc, o demo.Options, stay bool) (err error) {
	cfg, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	server, err := startTempServer(ctx, env, startServer, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.stop()) }()
	c, err := client.New(server.URL(), client.Options{UserAgent: "spillway-demo/" + env.Version})
	if err != nil {
		return err
	}
	defer c.Close()
	out := env.Stdout
	if cfg.JSON {
		out = env.Stderr
	}
	_, _ = fmt.Fprintf(out, "Spillway demo: %d producers upload batch files and submit references, %d workers claim and acknowledge\n"+
		"server %s, data in %s, removed at the end\n\n", o.Producers, o.Workers, server.URL(), server.dir)
	live := &demoView{w: out, redraw: app.IsTerminal(out)}
	o.Show = live.show
	result, err := demo.Run(ctx, c, o)
	live.end()
	if err != nil {
		return err
	}
	err = cfg.PrintResult(env.Stdout, result, func() string { return demoText(&result) })
	switch {
	case err != nil:
		return err
	case !result.OK:
		return &exit.SilentError{Code: exit.Failure}
	case !stay:
		_, _ = fmt.Fprintf(env.Stderr, "\nTo watch a flood split a topic in the web console, run: %s demo --stay\n", servercmd.SelfCommand(env))
		return nil
	}
	return demo.RunShop(ctx, c, func() {
		_, _ = fmt.Fprintf(out, shopText, servercmd.ConsoleURL(server.URL()), demo.Clicks, demo.Orders, server.URL())
	})
}

const shopText = `
The console is at %s

A small shop is running now. In the console you can see:
  %s  a flood, which splits the topic within a minute
  %s  a failing message, which blocks its key in the subscription billing
Other commands reach this server with --endpoint %s. Press Ctrl-C to stop.
`

func demoText(r *demo.Result) string {
	verdict := "OK: nothing was lost, duplicated or delivered early; the checksums are equal"
	if !r.OK {
		verdict = "FAILED: the result does not match the independent record"
	}
	return fmt.Sprintf(`produced %12s messages, checksum %s
consumed %12s messages, checksum %s
%s in %.1f s: %s messages/s end to end; %s batch files, %s large objects, %s delayed, %s retried
lost %s, duplicated %s, early %s
%s
`, units.Group(r.Produced), r.ProducedChecksum, units.Group(r.Consumed), r.ConsumedChecksum,
		units.FormatBytes(float64(r.Bytes)), r.Seconds, units.FormatCount(r.PerSecond),
		units.Group(r.Files), units.Group(r.Objects), units.Group(r.DelayedMessages), units.Group(r.Retried),
		units.Group(r.Lost), units.Group(r.Doubled), units.Group(r.Early), verdict)
}

// demoView shows the demo's progress: on a terminal as a table that is redrawn in place, otherwise as one line per
// second.
type demoView struct {
	w      io.Writer
	redraw bool
	lines  int
	shown  time.Time
	last   demo.State
	rates  demoRates
}

// demoRates are smoothed, because rates measured over a fifth of a second fluctuate too much.
type demoRates struct{ produced, consumed, bytes float64 }

func (v *demoView) show(s demo.State) {
	if !v.redraw && time.Since(v.shown) < time.Second {
		return
	}
	v.shown = time.Now()
	if dt := (s.Elapsed - v.last.Elapsed).Seconds(); dt > 0 {
		smooth := func(old *float64, now, before uint64) {
			const weight = 0.4
			*old += weight * (float64(now-before)/dt - *old)
		}
		smooth(&v.rates.produced, s.Produced, v.last.Produced)
		smooth(&v.rates.consumed, s.Consumed, v.last.Consumed)
		smooth(&v.rates.bytes, s.ProducedBytes, v.last.ProducedBytes)
	}
	v.last = s
	if !v.redraw {
		_, _ = fmt.Fprintf(v.w, "%5.1fs produced %s (%s/s), consumed %s (%s/s), lag %s, in flight %s, delayed %s, retried %s\n",
			s.Elapsed.Seconds(), units.Group(s.Produced), units.FormatCount(v.rates.produced), units.Group(s.Consumed),
			units.FormatCount(v.rates.consumed), units.Group(s.Lag()), units.Group(s.InFlight), units.Group(s.Delayed), units.Group(s.Retried))
		return
	}
	phase, whole := "producing", uint64(max(s.Wanted, 1))
	if !s.Producing {
		// --duration may have stopped the producers before they reached --messages.
		phase, whole = "consuming the rest", max(s.Produced, 1)
	}
	text := fmt.Sprintf(`            %14s %14s %14s
  produced  %14s %14s %14s   %s files, %s large objects
  consumed  %14s %14s
  lag       %14s     in flight %10s     delayed %6s     retried %6s
  %s %s %.1f s
`, "messages", "a second", "bytes/s",
		units.Group(s.Produced), units.FormatCount(v.rates.produced), units.FormatBytes(v.rates.bytes), units.Group(s.Files),
		units.Group(s.Objects),
		units.Group(s.Consumed), units.FormatCount(v.rates.consumed),
		units.Group(s.Lag()), units.Group(s.InFlight), units.Group(s.Delayed), units.Group(s.Retried),
		bar(float64(s.Consumed)/float64(whole), 50), phase, s.Elapsed.Seconds())
	v.draw(text)
}

// draw overwrites the previous frame with text.
func (v *demoView) draw(text string) {
	var b strings.Builder
	if v.lines > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", v.lines)
	}
	v.lines = 0
	for line := range strings.Lines(text) {
		b.WriteString("\x1b[2K")
		b.WriteString(line)
		v.lines++
	}
	_, _ = io.WriteString(v.w, b.String())
}

func (v *demoView) end() { _, _ = io.WriteString(v.w, "\n") }

func bar(fraction float64, width int) string {
	full := int(min(max(fraction, 0), 1) * float64(width))
	return strings.Repeat("█", full) + strings.Repeat("░", width-full)
}
