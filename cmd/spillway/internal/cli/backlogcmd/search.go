package backlogcmd

import (
	"fmt"
	"iter"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// searchFlags bound a search of a topic, and continue an earlier one.
type searchFlags struct {
	limit, budget int
	cursor        string
}

func (f *searchFlags) register(fs *pflag.FlagSet, defaultLimit int) {
	fs.IntVar(&f.limit, "max", defaultLimit, "maximum number of messages to show")
	fs.IntVar(&f.budget, "budget", wire.DefaultSearchBudget, "maximum `number` of messages that a search examines")
	fs.StringVar(&f.cursor, "cursor", "", "continue the search that printed this `cursor`")
}

func (f *searchFlags) validate() error {
	switch {
	case f.limit < 1:
		return exit.Usagef("--max: must be at least 1")
	case f.budget < 1:
		return exit.Usagef("--budget: must be at least 1")
	}
	return nil
}

// search tracks the progress of a search across requests. Its cursor is empty once it has reached the end of the topic.
type search struct {
	searchFlags
	found, examined uint64
	// hasDeadLetters is set if any match is a dead letter. A listing of dead letters also includes ordinary messages.
	hasDeadLetters bool
}

// remainingBudget returns the budget of the next request. A large budget is spread over several, so that each stays short.
func (s *search) remainingBudget() int {
	return min(s.budget-int(s.examined), wire.DefaultSearchBudget)
}

// advance records a response, and reports whether the search has budget and messages left.
func (s *search) advance(found, examined uint64, cursor string) bool {
	s.found, s.examined, s.cursor = s.found+found, s.examined+examined, cursor
	return cursor != "" && s.remainingBudget() > 0
}

// messages yields the matches of successive pages. It never requests more than --max still allows, so the final cursor
// skips no match.
func (s *search) messages(read func(cursor string, limit, budget int) (*client.Page, error)) iter.Seq2[*client.Received, error] {
	return func(yield func(*client.Received, error) bool) {
		for more := true; more && int(s.found) < s.limit; {
			page, err := read(s.cursor, min(s.limit-int(s.found), queue.MaxPageSize), s.remainingBudget())
			if err != nil {
				yield(nil, err)
				return
			}
			more = s.advance(uint64(len(page.Messages)), page.Examined, page.NextCursor)
			for _, m := range page.Messages {
				if !yield(m, nil) {
					return
				}
			}
		}
	}
}

// summary says how many messages the search has examined, and how to continue it.
func (s *search) summary() string {
	text := fmt.Sprintf("examined %s and found %s", render.MessageCount(s.examined), units.Group(s.found))
	if s.cursor == "" {
		return text + "; the search is complete"
	}
	bound := "--max"
	if s.remainingBudget() <= 0 {
		bound = "--budget"
	}
	return fmt.Sprintf("%s; there may be more: raise %s, or continue with --cursor %s", text, bound, render.ShellQuote(s.cursor))
}
