package sqsauth

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// keysTTL is how long a removed key is still accepted. While the keys cannot be loaded, the limit is maxStale.
	keysTTL  = time.Minute
	maxStale = 15 * time.Minute
	// minReload keeps wrong signatures from causing one load each.
	minReload   = 5 * time.Second
	loadTimeout = 3 * time.Second
)

// Rotating caches keys that are stored elsewhere and may change. It is safe for concurrent use.
type Rotating struct {
	// Load returns the text for Parse. After an error that is not queue.Retryable, no key is accepted.
	Load   func(context.Context) (string, error)
	Clock  queue.Clock
	Logger *slog.Logger
	// OnLoad, if not nil, receives the accepted keys whenever they have been replaced. Calls do not overlap.
	OnLoad func(context.Context, Keys)

	mu                sync.Mutex // guards the fields below, and lets one request load the keys for all
	keys              Keys
	attempted, loaded time.Time
}

// Authenticate is like Keys.Verify. If a signature fails, it reloads the keys, because the request may use a new key.
func (k *Rotating) Authenticate(r *http.Request, body []byte) (key *rest.Token, err error) {
	if _, err := signatureOf(r); err != nil {
		return nil, err
	}
	for _, age := range []time.Duration{keysTTL, minReload} {
		keys, usable := k.current(r.Context(), age)
		if !usable {
			err = sqsError(http.StatusServiceUnavailable, "ServiceUnavailableException", "ServiceUnavailable", "The keys cannot be read.")
		} else if key, err = keys.Verify(r, body, k.Clock()); err == nil {
			break
		}
	}
	return key, err
}

// Since returns the keys for a decision on something that one of them did at the given time. It reloads keys that are older than
// that, because the key may have been new. The error is Unavailable unless the keys are known.
func (k *Rotating) Since(ctx context.Context, at time.Time) (Keys, error) {
	for _, age := range []time.Duration{min(keysTTL, k.Clock().Sub(at)), minReload} {
		if keys, usable := k.current(ctx, age); usable && keys != nil && k.includes(at) {
			return keys, nil
		}
	}
	return nil, &queue.Error{Op: "read keys", Kind: queue.KindUnavailable, Message: "the keys cannot be read"}
}

// includes reports whether the keys were loaded after a time, or in the last attempt, since that time may be of another clock.
func (k *Rotating) includes(at time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.loaded.After(at) || k.loaded.Equal(k.attempted)
}

// current returns the keys, and reloads them unless the last attempt was less than age ago. usable is false if they are
// older than maxStale.
func (k *Rotating) current(ctx context.Context, age time.Duration) (_ Keys, usable bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := k.Clock()
	if now.Sub(k.attempted).Abs() >= age {
		ctx, cancel := context.WithTimeout(ctx, loadTimeout)
		defer cancel()
		text, err := k.Load(ctx)
		k.attempted = now
		switch {
		case err == nil:
			k.keys, err = Parse("secret", text)
			k.loaded = now
			if errors.Is(err, errNoKeys) { // the last key was removed, which is as certain as any other removal
				k.keys = Keys{}
			}
		case !queue.Retryable(err):
			k.keys, k.loaded = nil, now
		}
		if k.OnLoad != nil && k.loaded.Equal(now) {
			k.OnLoad(ctx, k.keys)
		}
		if err != nil {
			k.Logger.ErrorContext(ctx, "the keys of the SQS API cannot be read", "error", err.Error())
		}
	}
	return k.keys, now.Sub(k.loaded) < maxStale
}
