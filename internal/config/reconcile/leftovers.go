package reconcile

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Leftover has the settings of an item that the file no longer declares, that nobody has changed since, and that a new
// server with the same file would not have.
type Leftover struct {
	Item
	Keys []string
}

// String returns a description such as "subscription orders/billing (filter)".
func (l Leftover) String() string {
	if l.Kind == Trigger || l.Kind == Schedule {
		return l.Item.String()
	}
	return l.Item.String() + " (" + strings.Join(l.Keys, ", ") + ")"
}

// ApplyAndRecord is like Apply. It also notes the declared settings in records, the store behind api, and warns about the
// leftovers. A failure to note them is only logged, because a server must start on a full disk.
func (d Declarations) ApplyAndRecord(ctx context.Context, api http.Handler, records meta.Store, o Options, logger *slog.Logger) error {
	options, applied := logChanges(ctx, logger), appliedItems{}
	options.tracker = applied
	applyErr := applyAll(ctx, api, d, options)
	// Also after a failure: the entries before it are in force, and a rollback is likely to follow.
	leftovers, err := d.record(ctx, records, o, applied, applyErr == nil)
	if err != nil {
		logger.Warn("the declared settings could not be recorded, so their removal from the file may go unreported", "error", err)
	}
	if applyErr != nil {
		return applyErr
	}
	for _, l := range leftovers {
		logger.Warn("no longer in the configuration file, but still in force; declare the wanted value, or change it by hand", "leftover", l.String())
	}
	d.LogWarnings(ctx, NewClient(api), logger)
	return nil
}

// PreviewLeftovers returns the leftovers that ApplyAndRecord would find, and changes nothing.
func (d Declarations) PreviewLeftovers(ctx context.Context, records dryrun.Records, o Options) ([]Leftover, error) {
	overlay, applied := overlaymeta.New(records), appliedItems{}
	api := dryrun.On(overlay, dryrun.Options{Retention: o.Retention})
	if err := applyAll(ctx, api, d, applyOptions{tracker: applied}); err != nil {
		return nil, err
	}
	return d.record(ctx, overlay, o, applied, true)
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

// record updates the records of the applied items and, if all were applied, of those that the file no longer has.
func (d Declarations) record(ctx context.Context, records meta.Store, o Options, applied appliedItems, complete bool) ([]Leftover, error) {
	// Writers go in the opposite order, so a setting that another server is moving between the two is not missed.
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
			if len(r.settingKeys()) > 0 {
				items = append(items, r.item())
			}
		}
	}
	items = slices.DeleteFunc(items, func(item Item) bool { return !complete && !applied[item] })
	defaults := &newServer{declared: d, options: o}
	return forEachItem(records, items, func(c apiClient, item Item) (fingerprints, error) {
		current, err := readFingerprints(ctx, c, item)
		exists := !queue.Is(err, queue.KindNotFound)
		if err != nil && exists {
			return nil, err
		}
		declared, left := fingerprints{}, fingerprints{}
		r := entries[item]
		if exists && (r == nil || !r.existing) { // "existing" hands the settings over to someone else
			if r != nil {
				for _, key := range r.settingKeys() {
					declared[key] = current[key]
				}
			}
			maps.Copy(left, leftover[item].Values)
			maps.Copy(left, configured[item].Values)
			maps.DeleteFunc(left, func(key, value string) bool {
				_, isDeclared := declared[key]
				return isDeclared || value != current[key] || value == defaults.fingerprints(ctx, item)[key]
			})
		}
		if err := leftover[item].replace(ctx, records, record.LeftoverSettings, item, left, meta.Any()); err != nil {
			return left, err
		}
		return left, configured[item].replace(ctx, records, record.ConfiguredSettings, item, declared, meta.Any())
	})
}

// Leftovers returns the leftovers that the last ApplyAndRecord of any server has found, and forgets those that have been
// changed or deleted since. One that cannot be checked is still returned.
func Leftovers(ctx context.Context, records meta.Store) ([]Leftover, error) {
	stored, err := loadSettings(ctx, records, record.LeftoverSettings)
	if err != nil {
		return nil, err
	}
	return forEachItem(records, slices.Collect(maps.Keys(stored)), func(c apiClient, item Item) (fingerprints, error) {
		old := stored[item]
		left := maps.Clone(old.Values)
		switch current, err := readFingerprints(ctx, c, item); {
		case queue.Is(err, queue.KindNotFound):
			clear(left)
		case err == nil:
			maps.DeleteFunc(left, func(key, value string) bool { return value != current[key] })
		}
		// If this fails, the next call tries again. The condition protects the result of a concurrent reload.
		_ = old.replace(ctx, records, record.LeftoverSettings, item, left, meta.At(old.version))
		return left, nil
	})
}

// forEachItem calls find once for each item, concurrently, and collects the leftovers. The client has empty caches, so it
// sees what other servers have just changed.
func forEachItem(records meta.Store, items []Item, find func(apiClient, Item) (fingerprints, error)) (all []Leftover, _ error) {
	if len(items) == 0 {
		return nil, nil
	}
	c := newAPIClient(dryrun.New(records, dryrun.Options{}))
	slices.SortFunc(items, func(a, b Item) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Part, b.Part), cmp.Compare(a.Kind, b.Kind))
	})
	items = slices.Compact(items)
	found, errs := make([]fingerprints, len(items)), make([]error, len(items))
	parallel.ForAtMost(Concurrency, len(items), func(i int) { found[i], errs[i] = find(c, items[i]) })
	for i, left := range found {
		if len(left) > 0 {
			all = append(all, Leftover{items[i], slices.Sorted(maps.Keys(left))})
		}
	}
	return all, cmp.Or(errs...)
}

// newServer is a dry run of the file on a server without data. It is built on first use, because most reloads remove nothing.
type newServer struct {
	declared Declarations
	options  Options

	mu     sync.Mutex
	client *apiClient
}

// fingerprints returns the settings that the item would have on that server. They are empty if it cannot exist there.
func (s *newServer) fingerprints(ctx context.Context, item Item) fingerprints {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client == nil {
		api := dryrun.New(dryrun.NoRecords(), dryrun.Options{Retention: s.options.Retention, MaxBacklogBytes: s.options.MaxBacklogBytes})
		c := newAPIClient(api)
		_, _ = rejectedEntries(ctx, api, s.declared) // an entry that depends on the data gets the defaults below
		s.client = &c
	}
	values, err := readFingerprints(ctx, *s.client, item)
	if err != nil && CreateWithDefaults(ctx, s.client.handler, item) == nil {
		values, _ = readFingerprints(ctx, *s.client, item)
	}
	return values
}
