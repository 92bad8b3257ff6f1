package cloud

import (
	"context"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// minLife is the lifetime that credentials should have left: that of a presigned URL, which expires with them, plus
	// a margin.
	minLife = queue.PresignTTL + time.Minute
	// renewEvery limits renewals of credentials that never last for minLife, or that AWS replaces only shortly before
	// they expire, such as those of an EC2 instance.
	renewEvery = time.Minute
)

// longLived renews credentials when less than minLife remains. The SDK's cache returns them until their last second.
// Its ExpiryWindow does not help: it hides the real expiry, and renews on every request if the credentials stay the
// same.
type longLived struct {
	cache *aws.CredentialsCache

	mu      sync.Mutex // guards what follows
	last    aws.Credentials
	renewed time.Time
}

// Retrieve implements aws.CredentialsProvider. Callers use the old credentials while a renewal is in progress or if it
// fails.
func (l *longLived) Retrieve(ctx context.Context) (aws.Credentials, error) {
	now := time.Now()
	l.mu.Lock()
	last := l.last
	valid := last.HasKeys() && (!last.CanExpire || last.Expires.After(now))
	renew := valid && last.CanExpire && last.Expires.Before(now.Add(minLife)) && now.Sub(l.renewed) >= renewEvery
	if renew {
		l.renewed = now
	}
	l.mu.Unlock()
	if valid && !renew {
		return last, nil
	}
	if renew {
		l.cache.Invalidate()
	}
	next, err := l.cache.Retrieve(ctx)
	if err != nil && valid {
		return last, nil // a later call retries the renewal
	}
	if err == nil {
		l.mu.Lock()
		l.last = next
		l.mu.Unlock()
	}
	return next, err
}
