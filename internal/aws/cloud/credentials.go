package cloud

import (
	"context"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// minLife is how long credentials should live: as long as a presigned URL, which ends with them, and some calls.
	minLife = queue.PresignTTL + time.Minute
	// renewEvery bounds how often credentials are renewed that never live for minLife, or that AWS replaces only shortly
	// before their end, as it does those of an EC2 instance.
	renewEvery = time.Minute
)

// longLived renews credentials before they live shorter than minLife. The SDK's cache returns them until their last second. Its
// ExpiryWindow is of no use here: it hides when credentials end, and has them renewed at each request if they stay the same.
type longLived struct {
	cache *aws.CredentialsCache

	mu      sync.Mutex // guards what follows
	last    aws.Credentials
	renewed time.Time
}

// Retrieve implements aws.CredentialsProvider. While one call renews the credentials, others use the old ones; so do all if it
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
		return last, nil // it is tried again before these end
	}
	if err == nil {
		l.mu.Lock()
		l.last = next
		l.mu.Unlock()
	}
	return next, err
}
