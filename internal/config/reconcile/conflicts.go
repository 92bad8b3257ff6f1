package reconcile

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

const (
	// reviewTimeout limits how long a review delays the response to a change that has already been made.
	reviewTimeout = 5 * time.Second
	// maxUndone limits the number of entries that one warning names.
	maxUndone = 8
)

// Reviewer returns a function that warns about manual changes that the configuration file will undo, or nil if the file
// declares nothing. The function applies the affected entries to a throwaway copy of the data, so it reports exactly
// what the next start would do.
func (d Declarations) Reviewer(retention topics.Retention) func(context.Context, meta.Store, rest.Change) string {
	if len(d) == 0 {
		return nil
	}
	return func(ctx context.Context, records meta.Store, change rest.Change) string {
		concerned := slices.DeleteFunc(slices.Clone(d), func(r *resource) bool { return !r.concerns(change) })
		if len(concerned) == 0 {
			return ""
		}
		ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
		defer cancel()
		var undone []string
		dryRun := func(entries []*resource) error {
			undone = nil
			return applyAll(ctx, dryrun.New(records, dryrun.Options{Retention: retention}), entries, applyOptions{report: func(a appliedChange) {
				if a.concerns(change) {
					undone = append(undone, a.describe())
				}
			}})
		}
		err := dryRun(concerned)
		if err != nil { // an entry may need something that another entry would create first
			err = dryRun(d)
		}
		switch {
		case err != nil && (ctx.Err() != nil || exit.CodeOf(err) != exit.Usage):
			return "the configuration file may undo this at the next start or reload; see what it would change with: spillway serve --check"
		case err != nil:
			return fmt.Sprintf("the configuration file can no longer be applied, so the server's next start will fail: %v", err)
		case len(undone) > 0:
			return "the configuration file will undo this at the next start or reload, unless you edit it: it " +
				dependents.Abridge(undone, maxUndone, "; ")
		case change.Renamed:
			return staleNameWarning(concerned, change.Names[0])
		}
		return ""
	}
}

// staleNameWarning returns the warning for a rename that leaves a link. The file does not undo such a rename, but its
// entry follows the link from then on.
func staleNameWarning(concerned []*resource, old string) string {
	for _, r := range concerned {
		if (r.kind == "topic" || r.kind == "job-queue" || r.kind == "queue" || r.kind == "sns-topic") && r.topics[0] == old {
			return fmt.Sprintf("the configuration file declares the %s %s (%s), which is a link now: every start or reload applies that entry "+
				"to the topic that the link leads to, unless you rename it in the file", r.kind, old, r.Where())
		}
	}
	return ""
}

// concerns reports whether a change can affect what applying the entry does.
func (r *resource) concerns(change rest.Change) bool {
	return slices.ContainsFunc(r.topics, func(name string) bool { return slices.Contains(change.Names, name) }) &&
		(change.Subscription == "" || change.Subscription == r.subscription) &&
		(change.Schedule == "" || change.Schedule == r.schedule)
}

// guardTimeout limits the dry run before a change. It includes the few seconds that a seal or a fence may wait.
const guardTimeout = 15 * time.Second

// Guard returns a function that detects requests after which the configuration file could no longer be applied, or nil
// if the file declares nothing. The function replays the request on a throwaway copy of the data, and then applies the
// file to that copy.
func (d Declarations) Guard(retention topics.Retention) func(context.Context, meta.Store, rest.Proposal) (string, error) {
	if len(d) == 0 {
		return nil
	}
	options := dryrun.Options{Retention: retention}
	return func(ctx context.Context, records meta.Store, p rest.Proposal) (string, error) {
		concerned := entriesReferringTo(d, p.Names)
		if len(concerned) == 0 {
			return "", nil
		}
		ctx, cancel := context.WithTimeout(ctx, guardTimeout)
		defer cancel()
		changed, response := dryrun.New(records, options), httptest.NewRecorder()
		changed.ServeHTTP(response, p.Request.WithContext(ctx))
		if response.Code >= http.StatusInternalServerError {
			return "", fmt.Errorf("the dry run of the request failed with status %d: %s", response.Code, response.Body)
		}
		ctx = catalog.WithScope(ctx, "") // the file is applied with the operator's rights, not the caller's
		after, err := rejectedEntries(ctx, changed, concerned)
		if err != nil || len(after) == 0 {
			return "", err
		}
		// An entry may need something that another entry would create first.
		if after, err = rejectedEntries(ctx, changed, d); err != nil || len(after) == 0 {
			return "", err
		}
		// A conflict that already exists is no reason to reject the request.
		before, err := rejectedEntries(ctx, dryrun.New(records, options), d)
		if err != nil {
			return "", err
		}
		for _, r := range d {
			if after[r] != nil && before[r] == nil {
				return after[r].Error(), nil
			}
		}
		return "", nil
	}
}

// entriesReferringTo returns the entries that refer to one of the names, directly or through a declared link. It
// includes all parts of a topic, because one subscription or schedule can use up the limit that another needs. It
// also includes all forwards, because a change of any topic can close a cycle.
func entriesReferringTo(declared []*resource, names []string) []*resource {
	names = slices.Clone(names)
	refers := func(r *resource) bool { return r.concerns(rest.Change{Names: names}) }
	for _, r := range declared {
		if r.kind == "link" && refers(r) {
			names = append(names, r.topics...)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == "" })
	return slices.DeleteFunc(slices.Clone(declared), func(r *resource) bool { return !refers(r) && !r.isForward() })
}

// rejectedEntries applies the entries to a dry run and returns the rejected ones with their errors. Like
// DryRun, it applies them a second time if the first pass changed anything. The error reports a failure
// that no entry caused.
func rejectedEntries(ctx context.Context, api http.Handler, entries []*resource) (map[*resource]error, error) {
	rejected, changed := map[*resource]error{}, false
	options := applyOptions{report: func(appliedChange) { changed = true }}
	for pass := 0; pass == 0 || pass == 1 && changed; pass++ {
		for _, r := range entries {
			switch err := applyAll(ctx, api, []*resource{r}, options); {
			case err == nil:
			case ctx.Err() != nil || exit.CodeOf(err) != exit.Usage:
				return rejected, err
			default:
				rejected[r] = err
			}
		}
	}
	return rejected, nil
}
