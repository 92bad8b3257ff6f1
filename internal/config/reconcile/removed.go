package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Removed has the settings of an item that the file no longer declares, that nobody has changed since, and that a new
// server with the same file would not have.
type Removed struct {
	Item
	// Keys are those that were reset.
	Keys []string
	// Kept says, by key, why the other settings keep their values.
	Kept map[string]string
}

// Summary returns a description such as "resets subscription orders/billing (filter)", or "" if nothing was reset.
func (r Removed) Summary() string {
	switch {
	case len(r.Keys) == 0:
		return ""
	case r.isWhole():
		return "deletes " + r.String()
	}
	return "resets " + r.String() + " (" + strings.Join(r.Keys, ", ") + ")"
}

// Warnings describes the settings that keep their values.
func (r Removed) Warnings() (lines []string) {
	for _, key := range slices.Sorted(maps.Keys(r.Kept)) {
		lines = append(lines, fmt.Sprintf("the %s keeps its %s, which is no longer in the file: %s", r.Item, key, r.Kept[key]))
	}
	return lines
}

// isWhole reports whether the item is its own only setting.
func (i Item) isWhole() bool { return i.Kind == Trigger || i.Kind == Schedule }

func (r Removed) log(ctx context.Context, logger *slog.Logger) {
	logger = logger.With(string(r.Kind), path.Join(r.Name, r.Part))
	switch {
	case len(r.Keys) == 0:
	case r.isWhole():
		logger.InfoContext(auditlog.Mark(ctx), "configuration: deleted")
	default:
		logger.InfoContext(auditlog.Mark(ctx), "configuration: reset", "settings", strings.Join(r.Keys, ", "))
	}
	for _, line := range r.Warnings() {
		logger.Warn(line)
	}
}

// ApplyAndRecord is like Apply. It also notes the declared settings in records, the store behind api, and resets those that
// the file no longer has. A failure of that is only logged, because a server must start on a full disk. The next call repeats it.
func (d Declarations) ApplyAndRecord(ctx context.Context, api http.Handler, records meta.Store, o Options, logger *slog.Logger) error {
	options, applied := logChanges(ctx, logger), appliedItems{}
	options.tracker = applied
	applyErr := applyAll(ctx, api, d, options)
	// Also after a failure: the entries before it are in force, and a rollback is likely to follow.
	removed, err := d.record(ctx, api, records, o, applied, applyErr == nil)
	for _, r := range removed {
		r.log(ctx, logger)
	}
	if err != nil {
		logger.Warn("settings that are removed from the file may keep their values until the next start or reload", "error", err)
	}
	if applyErr != nil {
		return applyErr
	}
	d.LogWarnings(ctx, NewClient(api), logger)
	return nil
}

// PreviewRemoved returns what ApplyAndRecord would reset, and changes nothing.
func (d Declarations) PreviewRemoved(ctx context.Context, records dryrun.Records, o Options) ([]Removed, error) {
	overlay, applied := overlaymeta.New(records), appliedItems{}
	api := dryrun.On(overlay, dryrun.Options{Retention: o.Retention})
	if err := applyAll(ctx, api, d, applyOptions{tracker: applied}); err != nil {
		return nil, err
	}
	return d.record(ctx, api, overlay, o, applied, true)
}

// appliedItems is a Tracker for a sequential applyAll.
type appliedItems map[Item]bool

// Before implements Tracker.
func (appliedItems) Before(context.Context, Entry, bool) error { return nil }

// After implements Tracker.
func (a appliedItems) After(_ context.Context, e Entry) error {
	a[e.Item] = true
	return nil
}

// Warn implements Tracker.
func (appliedItems) Warn(Item, string) {}

// record updates the records of the applied items. If all were applied, it first resets the settings that the file no longer has.
func (d Declarations) record(
	ctx context.Context, api http.Handler, records meta.Store, o Options, applied appliedItems, complete bool,
) ([]Removed, error) {
	configured, err := loadSettings(ctx, records, record.ConfiguredSettings)
	if err != nil {
		return nil, err
	}
	leftover, err := loadSettings(ctx, records, record.LeftoverSettings)
	if err != nil {
		return nil, err
	}
	entries := make(map[Item]*resource)
	items := slices.Concat(slices.Collect(maps.Keys(configured)), slices.Collect(maps.Keys(leftover)))
	for _, r := range d {
		if applied[r.item()] && !r.deleted {
			entries[r.item()] = r
			if len(r.recordedKeys()) > 0 {
				items = append(items, r.item())
			}
		}
	}
	items = slices.DeleteFunc(items, func(item Item) bool { return !complete && !applied[item] })
	slices.SortFunc(items, func(a, b Item) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Part, b.Part), cmp.Compare(a.Kind, b.Kind))
	})
	items = slices.Compact(items)

	// All items are read before any is reset, because a queue shares settings with its topic and subscription. The client has
	// empty caches, so it sees what other servers have just changed.
	reader := newAPIClient(dryrun.New(records, dryrun.Options{}))
	current, errs := make([]settingValues, len(items)), make([]error, len(items))
	parallel.ForAtMost(Concurrency, len(items), func(i int) { current[i], errs[i] = readSettings(ctx, reader, items[i]) })

	defaults, removed := &newServer{declared: d, options: o}, make([]Removed, len(items))
	parallel.ForAtMost(Concurrency, len(items), func(i int) {
		item := items[i]
		if errs[i] != nil && !queue.Is(errs[i], queue.KindNotFound) {
			return
		}
		var declared, gone fingerprints
		if r := entries[item]; errs[i] == nil && (r == nil || !r.existing) { // "existing" hands the settings over to someone else
			declared, gone = current[i].compare(r, leftover[item].Values, configured[item].Values)
		}
		var resetErr error
		resets := complete && !d.deletes(item)
		if resets && len(gone) > 0 {
			c := newAPIClient(api)
			removed[i], resetErr = resetRemoved(ctx, c, item, slices.Sorted(maps.Keys(gone)), current[i], defaults.settings(ctx, item))
			resetErr = cmp.Or(resetErr, ignoreNotFound(d.endRemovedPending(ctx, c, item, gone)))
		}
		if !resets || resetErr != nil { // a later call resets them
			maps.Copy(declared, gone)
		}
		err := configured[item].replace(ctx, records, record.ConfiguredSettings, item, declared)
		if err == nil {
			err = leftover[item].replace(ctx, records, record.LeftoverSettings, item, nil)
		}
		errs[i] = cmp.Or(resetErr, err)
	})
	return slices.DeleteFunc(removed, func(r Removed) bool { return len(r.Keys)+len(r.Kept) == 0 }), cmp.Or(errs...)
}

// deletes reports whether the file has "delete: true" for an item or for what it belongs to. If the item exists anyway, that entry
// is older than it and is ignored.
func (d Declarations) deletes(item Item) bool {
	return slices.ContainsFunc(d, func(r *resource) bool {
		deleted := r.item()
		return r.deleted && deleted.Name == item.Name && (deleted.Part == "" || deleted == item || deleted == Item{Subscription, item.Name, item.Part})
	})
}

// compare returns the settings that an entry declares, and the recorded ones that it lacks and that are unchanged. r may be nil.
func (v settingValues) compare(r *resource, recorded ...fingerprints) (declared, gone fingerprints) {
	declared, gone = fingerprints{}, fingerprints{}
	if r != nil {
		for _, key := range r.recordedKeys() {
			declared[key] = v.fingerprint(key)
		}
	}
	for _, values := range recorded {
		maps.Copy(gone, values)
	}
	maps.DeleteFunc(gone, func(key, value string) bool {
		_, isDeclared := declared[key]
		return isDeclared || value != v.fingerprint(key)
	})
	return declared, gone
}

// recordedKeys is settingKeys, and for a job queue also its kind. That key has no value: it gives even an entry without settings
// the record from which package topics learns that code must not change the queue.
func (r *resource) recordedKeys() []string {
	if Kind(r.kind) == JobQueue && !r.existing {
		return append(r.settingKeys(), r.kind)
	}
	return r.settingKeys()
}

// newServer is a dry run of the file on a server without data. It is built on first use, because most reloads remove nothing.
type newServer struct {
	declared Declarations
	options  Options

	mu     sync.Mutex
	client *apiClient
}

// settings returns the settings that the item would have on that server. They are empty if it cannot exist there.
func (s *newServer) settings(ctx context.Context, item Item) settingValues {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client == nil {
		api := dryrun.New(dryrun.NoRecords(), dryrun.Options{Retention: s.options.Retention, MaxBacklogBytes: s.options.MaxBacklogBytes})
		c := newAPIClient(api)
		_, _ = rejectedEntries(ctx, api, s.declared) // an entry that depends on the data gets the defaults below
		s.client = &c
	}
	values, err := readSettings(ctx, *s.client, item)
	if err != nil && CreateWithDefaults(ctx, s.client.handler, item) == nil {
		values, _ = readSettings(ctx, *s.client, item)
	}
	return values
}
