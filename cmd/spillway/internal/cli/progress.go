package cli

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
)

// progressInterval is the redraw interval of a progress bar.
const progressInterval = 150 * time.Millisecond

// isTerminal reports whether v is a terminal.
func isTerminal(v any) bool {
	if w, ok := v.(io.Writer); ok {
		v = terminal.Unfiltered(w)
	}
	f, ok := v.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// progressFlags are the flags of commands that show a progress bar.
type progressFlags struct{ progress, noProgress bool }

func (f *progressFlags) register(c *cobra.Command) {
	c.Flags().BoolVar(&f.progress, "progress", false, "show progress even if stderr is not a terminal")
	c.Flags().BoolVar(&f.noProgress, "no-progress", false, "do not show progress")
	notWith(c, "no-progress", "progress")
}

// shown reports whether to show a progress bar. By default it is hidden if the copied data also uses the terminal.
func (f *progressFlags) shown(a *app, copiesToTerminal bool) bool {
	return f.progress || isTerminal(a.Stderr) && !f.noProgress && !copiesToTerminal
}

// progress draws a progress bar on standard error until end is called.
type progress struct {
	stop chan struct{}
	done chan struct{}
}

// startProgress starts a bar that polls state for its position and text. total is the input size in bytes or the number
// of messages. If total is -1, the bar is a spinner without a time estimate.
func startProgress(w io.Writer, total int64, bytes bool, state func() (read int64, text string)) *progress {
	p := &progress{make(chan struct{}), make(chan struct{})}
	bar := progressbar.NewOptions64(total,
		progressbar.OptionSetWriter(terminal.Unfiltered(w)), // a bar needs carriage returns
		progressbar.OptionShowBytes(bytes),
		progressbar.OptionShowTotalBytes(bytes),
		progressbar.OptionSetWidth(20),
		progressbar.OptionSetPredictTime(true),
		progressbar.OptionSetElapsedTime(true),
		progressbar.OptionShowDescriptionAtLineEnd(),
		progressbar.OptionThrottle(progressInterval/2),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSpinnerType(14),
		progressbar.OptionSetSpinnerChangeInterval(0),
	)
	draw := func() {
		read, text := state()
		if total >= 0 {
			// A full bar finishes itself and would not be redrawn.
			read = min(read, total-1)
		}
		bar.Describe(terminal.Line(text))
		// A failure to draw the bar is not worth reporting.
		_ = bar.Set64(max(read, 0))
	}
	go func() {
		defer close(p.done)
		ticker := time.NewTicker(progressInterval)
		defer ticker.Stop()
		draw()
		for {
			select {
			case <-p.stop:
				_ = bar.Clear()
				return
			case <-ticker.C:
				draw()
			}
		}
	}()
	return p
}

func (p *progress) end() {
	if p != nil {
		close(p.stop)
		<-p.done
	}
}

// rate formats n per d as a rate per second.
func rate(n uint64, d time.Duration) string {
	if d <= 0 {
		return "0"
	}
	return units.FormatCount(float64(n) / d.Seconds())
}

func messagesText(sent, failed uint64, d time.Duration) string {
	s := fmt.Sprintf("%s, %s/s", messageCount(sent), rate(sent, d))
	if failed > 0 {
		s += fmt.Sprintf(", %s failed", units.Group(failed))
	}
	return s
}
