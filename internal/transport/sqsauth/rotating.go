package sqsauth

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// keysTTL is how long a key that was removed is still accepted, and maxStale how long while the keys cannot be read.
	keysTTL  = time.Minute
	maxStale = 15 * time.Minute
	// minReload keeps wrong signatures from costing a read each.
	minReload   = 5 * time.Second
	loadTimeout = 3 * time.Second
)

// Rotating are keys that are kept elsewhere, and may change. Safe for concurrent use.
type Rotating struct {
	// Load reads the text for Parse. After an error that is not queue.Retryable no key is accepted.
	Load   func(context.Context) (string, error)
	Clock  queue.Clock
	Logger *slog.Logger

	mu            sync.Mutex // guards the rest, and lets one call load for all
	keys          Keys
	tried, loaded time.Time
}

// Authenticate is Keys.Verify. A signature that fails may be by a new key, so the keys are read again for it.
func (k *Rotating) Authenticate(r *http.Request, body []byte) (key *rest.Token, err error) {
	if _, err := signatureOf(r); err != nil {
		return nil, err
	}
	for _, age := range []time.Duration{keysTTL, minReload} {
		keys, known := k.current(r.Context(), age)
		if !known {
			err = refusal(http.StatusServiceUnavailable, "ServiceUnavailableException", "ServiceUnavailable", "The keys cannot be read.")
		} else if key, err = keys.Verify(r, body, k.Clock()); err == nil {
			break
		}
	}
	return key, err
}

// current reads the keys, unless that was tried within age.
func (k *Rotating) current(ctx context.Context, age time.Duration) (_ Keys, known bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := k.Clock()
	if now.Sub(k.tried).Abs() >= age {
		ctx, cancel := context.WithTimeout(ctx, loadTimeout)
		defer cancel()
		text, err := k.Load(ctx)
		switch k.tried = now; {
		case err == nil:
			k.keys, err = Parse("secret", text)
			k.loaded = now
		case !queue.Retryable(err):
			k.keys, k.loaded = nil, now
		}
		if err != nil {
			k.Logger.ErrorContext(ctx, "the keys of the SQS API cannot be read", "error", err.Error())
		}
	}
	return k.keys, now.Sub(k.loaded) < maxStale
}
