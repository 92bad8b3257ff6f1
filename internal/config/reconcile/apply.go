package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// dependentsTimeout limits the search for the dependents of a topic that the file deletes or unlinks.
const dependentsTimeout = 10 * time.Second

// inProcessEndpoint supplies the Host header of in-process requests. Nothing connects to it.
const inProcessEndpoint = "http://127.0.0.1:8080"

// Apply creates, updates and deletes resources through api, and logs each change and then the warnings. It stops at the
// first error. For entries with "delete: true", api must have the method Records of server.ConfigAPI.
func (d Declarations) Apply(ctx context.Context, api http.Handler, logger *slog.Logger) error {
	if err := applyAll(ctx, api, d, logChanges(ctx, logger)); err != nil {
		return err
	}
	d.LogWarnings(ctx, NewClient(api), logger)
	return nil
}

// Simulate is like Apply for the API of a dry run. It reports nothing, and applies every declared retention.
func (d Declarations) Simulate(ctx context.Context, api http.Handler) error {
	return applyAll(ctx, api, d, applyOptions{})
}

// Concurrency limits the entries that ApplyTracked applies at once.
const Concurrency = 16

// ApplyTracked is like Apply, and reports each item to the tracker. It applies independent entries concurrently, because on
// Lambda a change of a trigger or subscription takes as long as the functions cache a topic.
func (d Declarations) ApplyTracked(ctx context.Context, api http.Handler, logger *slog.Logger, tracker Tracker) error {
	options := logChanges(ctx, logger)
	options.tracker, options.warn, options.kept = tracker, tracker.Warn, tracker.Warn
	for rest := d; len(rest) > 0; {
		var chains [][]*resource
		chains, rest = rest.nextIndependent()
		errs := make([]error, len(chains))
		parallel.ForAtMost(Concurrency, len(chains), func(i int) { errs[i] = applyAll(ctx, api, chains[i], options) })
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	d.LogWarnings(ctx, NewClient(api), logger)
	return nil
}

// nextIndependent splits off the first entries, as chains that do not depend on each other.
func (d Declarations) nextIndependent() (chains [][]*resource, rest Declarations) {
	index := make(map[string]int)
	for n, r := range d {
		// Only a trigger refers to a part of a topic: to the subscription of its name. The order of forwards matters.
		isLeaf := r.subscription+r.schedule != "" && r.kind != string(Queue) && r.kind != string(JobQueue) && !r.isForward()
		switch {
		case !isLeaf && n == 0:
			return [][]*resource{{r}}, d[1:]
		case !isLeaf, r.deleted != d[0].deleted, (r.kind == string(SNSSubscription)) != (d[0].kind == string(SNSSubscription)):
			return chains, d[n:]
		}
		if _, known := index[r.name]; !known {
			index[r.name], chains = len(chains), append(chains, nil)
		}
		chains[index[r.name]] = append(chains[index[r.name]], r)
	}
	return chains, nil
}

// apiClient calls the API of a server or of a dry run in-process.
type apiClient struct {
	*client.Client
	// handler serves SQS requests, which the client does not support.
	handler http.Handler
}

// NewClient returns a client that calls api in-process.
func NewClient(api http.Handler) *client.Client { return newAPIClient(api).Client }

func newAPIClient(api http.Handler) apiClient { return newAPIClientWith(api, client.Options{}) }

func newAPIClientWith(api http.Handler, o client.Options) apiClient {
	o.HTTPClient = &http.Client{Transport: inProcess{api}}
	c, _ := client.New(inProcessEndpoint, o) // these options are always valid
	return apiClient{c, api}
}

// appliedChange is the change that applying an entry made.
type appliedChange struct {
	*resource
	resourceState
	// action is "created", "changed" or "deleted", or empty if the entry needed no change.
	action string
	// consequences describe what the change has ended, broken or left behind.
	consequences []string
	// warnings are those of the API's responses.
	warnings []string
}

// describe returns a summary such as "changes topic orders (retention-age: 60d -> 30d) at spillway.yaml:4".
func (a appliedChange) describe() string {
	text := fmt.Sprintf("%ss %s %s", strings.TrimSuffix(a.action, "d"), a.kind, a.name)
	if len(a.changes) > 0 {
		text += " (" + strings.Join(a.changes, ", ") + ")"
	}
	return text + " at " + a.Where()
}

type applyOptions struct {
	// report, if not nil, is called after each change.
	report func(appliedChange)
	// warn, if not nil, is called for each warning of the API, also if nothing has changed.
	warn func(Item, string)
	// caution, if not nil, is called for each ignored deletion, and with the results of resource.cautions.
	caution func(Item, string)
	// kept, if not nil, enables KeepUnfinished, and is called for each entry whose retention stays pending.
	kept func(Item, string)
	// consequences enables appliedChange.consequences, which requires a scan of all topics.
	consequences bool
	// tracker may be nil.
	tracker Tracker
}

// logChanges returns the options for a start or reload.
func logChanges(ctx context.Context, logger *slog.Logger) applyOptions {
	warn := func(item Item, warning string) {
		logger.Warn(warning, string(item.Kind), path.Join(item.Name, item.Part))
	}
	return applyOptions{consequences: true, warn: warn, caution: warn, kept: warn, report: func(a appliedChange) {
		var details []any
		switch {
		case a.action == "deleted":
			details = a.counts
		case len(a.changes) > 0:
			details = []any{"settings", strings.Join(a.changes, ", ")}
		}
		logger := logger.With(a.kind, a.name)
		logger.InfoContext(auditlog.Mark(ctx), "configuration: "+a.action, details...)
		for _, line := range a.consequences {
			logger.Warn(line)
		}
	}}
}

// applyAll applies the resources through the API, so that the file is validated exactly like requests. It does not
// modify the resources, so concurrent calls may share them.
func applyAll(ctx context.Context, api http.Handler, all Declarations, o applyOptions) error {
	// Bind first, so that a failure of another entry does not leave a deletion to whatever has the name at the next start.
	all, err := all.bindDeletionsThrough(ctx, api, o.caution)
	if err != nil {
		return err
	}
	var warnings []string
	c := newAPIClientWith(api, client.Options{OnWarning: func(text string) { warnings = append(warnings, text) }})
	for _, r := range all {
		change, err := r.apply(ctx, c, o)
		if queue.Is(err, queue.KindExists) || queue.Is(err, queue.KindNotFound) {
			change, err = r.apply(ctx, c, o) // another server of the fleet may have made the same change
		}
		if err != nil {
			return r.locate(err)
		}
		change.warnings, warnings = warnings, nil
		if change.action != "" && o.report != nil {
			o.report(change)
		}
		for _, warning := range change.warnings {
			if o.warn != nil {
				o.warn(r.item(), warning)
			}
		}
	}
	return nil
}

// apply creates, updates or deletes the resource so that the server matches the declaration.
func (r *resource) apply(ctx context.Context, c apiClient, o applyOptions) (appliedChange, error) {
	if r.target != nil {
		if *r.target == (topics.Instance{}) {
			return appliedChange{resource: r}, nil
		}
		// Another server may delete the instance, and someone may reuse its name, before this deletion arrives.
		ctx = topics.WithDeletionTarget(ctx, *r.target)
	}
	current, err := r.inspect(ctx, c)
	change, notFound := appliedChange{resource: r, resourceState: current}, queue.Is(err, queue.KindNotFound)
	if err == nil && o.consequences && current.affects != nil {
		change.consequences = current.affects()
	} else if notFound {
		change.consequences = r.createConsequences
	}
	if !r.deleted && (notFound || err == nil && (len(current.changes) > 0 || r.replace != nil)) {
		if err := r.reportCautions(ctx, c, notFound, o.caution); err != nil {
			return change, err
		}
	}
	tracked := o.tracker != nil && !r.deleted && (err == nil || notFound && !r.existing)
	if tracked {
		if err := o.tracker.Before(ctx, r.entry(), notFound); err != nil {
			return change, err
		}
	}
	switch {
	case notFound && r.deleted:
		return change, nil
	case notFound:
		change.action = "created"
		err = change.applyGuarded(ctx, c, r.create, o.kept) // a new queue may get an existing topic
	case err != nil:
	case r.deleted:
		change.action, err = "deleted", r.remove(ctx, c)
		if queue.Is(err, queue.KindNotFound) { // another server was faster
			return appliedChange{resource: r}, nil
		}
	case r.replace != nil:
		var changed bool
		changed, err = r.replace(ctx, c)
		if changed {
			change.action = "changed"
		}
	case len(current.changes) > 0:
		change.action = "changed"
		err = change.applyGuarded(ctx, c, r.update, o.kept)
	case o.kept != nil && r.namesRetention(): // an earlier declaration may have had a lower one
		err = endPending(ctx, c, r.name, r.namesLimit)
	}
	if tracked && err == nil {
		err = o.tracker.After(ctx, r.entry())
	}
	return change, err
}

// reportCautions is called before the change, because a process that stopped after it would never warn. warn may be nil.
func (r *resource) reportCautions(ctx context.Context, c apiClient, creates bool, warn func(Item, string)) error {
	if r.cautions == nil || warn == nil {
		return nil
	}
	warnings, err := r.cautions(ctx, c, creates)
	for _, warning := range warnings {
		warn(r.item(), warning)
	}
	return err
}

// inProcess is an http.RoundTripper that calls a handler directly.
type inProcess struct{ http.Handler }

// RoundTrip implements http.RoundTripper.
func (p inProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		defer r.Body.Close() //nolint:errcheck // it is in memory
	}
	w := httptest.NewRecorder()
	p.ServeHTTP(w, r.Clone(r.Context()))
	return w.Result(), nil
}
