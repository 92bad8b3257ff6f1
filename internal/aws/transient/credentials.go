package transient

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/smithy-go/middleware"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrCredentials matches the error of a request whose credentials could not be renewed, or whose provider was throttled.
var ErrCredentials = errors.New("the AWS credentials are unavailable")

// unavailableError is ErrCredentials with its cause. The cause is only text, so that no caller mistakes the provider's
// status or network error for that of the request.
type unavailableError struct{ cause string }

// Error implements error.
func (e *unavailableError) Error() string { return ErrCredentials.Error() + ": " + e.cause }

// Unwrap returns a *queue.Error, so that a request to Spillway that cannot be signed is retryable too.
func (e *unavailableError) Unwrap() error {
	return &queue.Error{Kind: queue.KindUnavailable, Message: e.Error()}
}

// Is matches ErrCredentials.
func (e *unavailableError) Is(target error) bool { return target == ErrCredentials }

// noCredentialsError is a provider's failure that waiting does not fix.
type noCredentialsError struct{ error }

// Unwrap returns the provider's error.
func (e *noCredentialsError) Unwrap() error { return e.error }

// TrackCredentials returns a copy of cfg that remembers whether its credentials have worked. Once they have, a failed
// renewal is transient, and so is a request that reaches AWS just after they have expired.
func TrackCredentials(cfg aws.Config) aws.Config {
	source, ok := cfg.Credentials.(*aws.CredentialsCache)
	if !ok {
		return cfg // without a cache, there is no renewal
	}
	t := &tracker{source: source}
	// Signers expect a cache, which they invalidate to force a renewal.
	t.cache = aws.NewCredentialsCache(t)
	cfg.Credentials = t.cache
	cfg.APIOptions = append(slices.Clone(cfg.APIOptions), func(stack *middleware.Stack) error {
		return stack.Deserialize.Add(middleware.DeserializeMiddlewareFunc("TrackCredentials", t.observe), middleware.Before)
	})
	return cfg
}

// tracker is the provider of cache, and gets its credentials from source.
type tracker struct {
	source, cache *aws.CredentialsCache
	// last is nil until source has provided credentials. accepted is set once a request with them has succeeded.
	last     atomic.Pointer[aws.Credentials]
	accepted atomic.Bool
}

// Retrieve implements aws.CredentialsProvider.
func (t *tracker) Retrieve(ctx context.Context) (aws.Credentials, error) {
	last := t.last.Load()
	if last != nil && !last.Expired() {
		t.source.Invalidate() // cache asks before the expiry only if it was invalidated
	}
	credentials, err := t.source.Retrieve(ctx)
	if err == nil {
		t.last.Store(&credentials)
		return credentials, nil
	}
	if cause := errors.Unwrap(err); cause != nil {
		err = cause // cache adds the same prefix as source did
	}
	status, code := responseOf(err)
	if isThrottling(status, code) || last != nil && !strings.Contains(code, "AccessDenied") {
		return credentials, &unavailableError{Describe(err)}
	}
	return credentials, &noCredentialsError{err}
}

// IsCredentialsProvider lets aws.IsCredentialsProvider find the original provider.
func (t *tracker) IsCredentialsProvider(target aws.CredentialsProvider) bool {
	return t.source.IsCredentialsProvider(target)
}

// ProviderSources implements aws.CredentialProviderSource.
func (t *tracker) ProviderSources() []aws.CredentialSource { return t.source.ProviderSources() }

// observe sees the result of each attempt. The SDK uses credentials until their last second, so a slow request or clock
// can make AWS reject them as expired.
func (t *tracker) observe(
	ctx context.Context, in middleware.DeserializeInput, next middleware.DeserializeHandler,
) (middleware.DeserializeOutput, middleware.Metadata, error) {
	out, metadata, err := next.HandleDeserialize(ctx, in)
	if err == nil {
		t.accepted.Store(true)
		return out, metadata, nil
	}
	_, code := responseOf(err)
	if last := t.last.Load(); strings.HasPrefix(code, "ExpiredToken") && t.accepted.Load() && last != nil && last.CanExpire {
		t.cache.Invalidate()
		err = &unavailableError{Describe(err)}
	}
	return out, metadata, err
}
