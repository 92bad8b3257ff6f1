// Package sigv4 signs the requests of a client.Client with AWS Signature Version 4, as required by an API Gateway or a
// Lambda function URL with IAM authorization.
//
//	cfg, err := config.LoadDefaultConfig(ctx) // from aws-sdk-go-v2: environment, profile, SSO, container, instance
//	signer, err := sigv4.New(cfg.Credentials, sigv4.Options{Region: cfg.Region})
//	c, err := client.New(url, client.Options{Signer: signer, MaxRequestBytes: sigv4.MaxRequestBytes})
//
// The signer takes the service and the region from the address, so the same code works with both.
//
// Each attempt is signed separately, with the current credentials and the hash of its body; payloads are never
// unsigned. If the local clock is wrong, the signer corrects for it from the Date header of the rejection, and the
// request is sent once more. Errors never contain the secret key or the session token.
//
// The package is separate so that programs that use pkg/client need not link the AWS SDK. It does not look up
// credentials, which the SDK's config package does, and it does not presign URLs, which the server does.
package sigv4

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MaxRequestBytes is the largest request body that can pass through API Gateway or a function URL to Lambda. A Lambda
// event holds 6 MiB and carries the body in base64. 48 KiB are reserved for the headers and the request context: API
// Gateway limits headers to 10 KB, but repeats some of them.
const MaxRequestBytes = 6<<20/4*3 - 48<<10

// maxClockSkew is the largest offset for which a rejection is not attributed to the clock. AWS accepts signatures
// that are up to 5 minutes old, and a Date header has whole seconds and is slightly stale when it arrives.
const maxClockSkew = 2 * time.Minute

// Options are the optional arguments of New.
type Options struct {
	// Region is the AWS region of the API. It is required only if the address does not show it, as with a custom domain.
	Region string
	// Service is the service to sign for if the address does not show it. Default: APIGateway.
	Service Service
	// Clock returns the current time. Default: time.Now.
	Clock queue.Clock
}

// Signer implements client.Signer. It is safe for concurrent use.
type Signer struct {
	credentials *aws.CredentialsCache
	fallback    scope // for addresses that do not show their scope
	clock       queue.Clock
	v4          *v4.Signer

	mu        sync.Mutex // guards the fields below
	offset    time.Duration
	corrected time.Time // the local time at which offset was set
}

// New returns a signer. It does not fetch credentials: they are fetched on first use, and again before they expire. The
// error is of KindInvalid, with Field "credentials" or "service".
func New(credentials aws.CredentialsProvider, o Options) (*Signer, error) {
	switch {
	case credentials == nil:
		return nil, queue.Invalid("credentials", nil, "are missing")
	case o.Service != "" && o.Service != APIGateway && o.Service != Lambda:
		return nil, queue.Invalid("service", nil, "must be %s or %s, not %q", APIGateway, Lambda, o.Service)
	}
	cache, ok := credentials.(*aws.CredentialsCache)
	if !ok {
		cache = aws.NewCredentialsCache(credentials)
	}
	if o.Clock == nil {
		o.Clock = time.Now
	}
	fallback := scope{service: cmp.Or(o.Service, APIGateway), region: o.Region}
	return &Signer{credentials: cache, fallback: fallback, clock: o.Clock, v4: v4.NewSigner()}, nil
}

// CredentialsError reports that there are no credentials to sign with. Use errors.As to find it in an error returned by
// a client.Client.
type CredentialsError struct {
	// Err is the error of the credentials provider.
	Err error
}

// Error implements error.
func (e *CredentialsError) Error() string { return "no AWS credentials: " + e.Err.Error() }

// Unwrap returns the provider's error.
func (e *CredentialsError) Unwrap() error { return e.Err }

// Sign signs req and its body. If neither the address nor the options give a region, the error is of KindInvalid, with
// Field "region".
func (s *Signer) Sign(req *http.Request, body []byte) error {
	target := scopeOf(req.URL).or(s.fallback)
	if target.region == "" {
		return queue.Invalid("region", nil, "is empty: set AWS_REGION, or a region in the profile")
	}
	ctx := req.Context()
	credentials, err := s.retrieve(ctx)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(body)
	at := s.clock().Add(s.Offset())
	if err := s.v4.SignHTTP(ctx, credentials, req, hex.EncodeToString(sum[:]), string(target.service), target.region, at); err != nil {
		return fmt.Errorf("sign: %w", err)
	}
	return nil
}

func (s *Signer) retrieve(ctx context.Context) (aws.Credentials, error) {
	credentials, err := s.credentials.Retrieve(ctx)
	if err == nil && !credentials.HasKeys() {
		err = errors.New("the provider returned no keys")
	}
	if err != nil {
		return credentials, &CredentialsError{err}
	}
	return credentials, nil
}

// Offset returns how far the clock of AWS is ahead of the local clock. It is 0 until a rejection reveals a difference.
func (s *Signer) Offset() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.offset
}

// Refused implements client.Signer. It corrects the clock offset if that may have caused the rejection, and discards
// expired credentials.
func (s *Signer) Refused(r client.Refusal) (again bool, advice string) {
	if s.correctClock(r.Header.Get("Date")) {
		return true, ""
	}
	again, advice = s.diagnose(r)
	if off := s.Offset(); off.Abs() > maxClockSkew && !again {
		advice = fmt.Sprintf("this machine's clock is %s: synchronize it", Behind(off))
	}
	return again || s.recentlyCorrected(), advice
}

// recentlyCorrected reports whether a request in flight may have been signed before the last correction of the clock. Of
// several requests that are rejected together, only the first makes that correction.
func (s *Signer) recentlyCorrected() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clock().Sub(s.corrected) < time.Minute
}

// diagnose interprets the message of a rejection, and discards the credentials if they have expired.
func (s *Signer) diagnose(r client.Refusal) (again bool, advice string) {
	target := scopeOf(r.URL).or(s.fallback)
	text := strings.ToLower(r.Message + " " + r.Header.Get("X-Amzn-Errortype"))
	switch {
	case strings.Contains(text, "signature expired") || strings.Contains(text, "signature not yet current"):
		return false, "the clocks of this machine and of AWS differ: synchronize this machine's clock"
	case strings.Contains(text, "expired"):
		// Signing again will show whether the provider has newer credentials.
		s.credentials.Invalidate()
		return true, "the AWS credentials have expired: get new ones, as with: aws sso login"
	case strings.Contains(text, "scoped to correct service"):
		return false, fmt.Sprintf("it was signed for the service %s, but API Gateway needs %s (--auth iam) and a function URL %s "+
			"(--auth iam-lambda)", target.service, APIGateway, Lambda)
	case strings.Contains(text, "credential should be scoped"):
		return false, fmt.Sprintf("it was signed for the region %s: set AWS_REGION to the API's", target.region)
	case strings.Contains(text, "security token") || strings.Contains(text, "unrecognizedclient"):
		return false, "AWS does not recognize these credentials: check your identity with: aws sts get-caller-identity"
	case target.service == Lambda:
		// Lambda also responds with 403 for a function URL that was deleted.
		return false, fmt.Sprintf("the AWS credentials (%s, region %s) lack lambda:InvokeFunctionUrl or lambda:InvokeFunction on the "+
			"consume function, or this function URL no longer exists: check your identity with: aws sts get-caller-identity",
			s.source(), target.region)
	}
	return false, fmt.Sprintf("the AWS credentials (%s, region %s) are not those of this API's account, or lack execute-api:Invoke on it: "+
		"check your identity with: aws sts get-caller-identity; in a VPC, an execute-api endpoint with private DNS also causes "+
		"this error: turn off its private DNS, or use a function URL", s.source(), target.region)
}

// source describes where the credentials come from, using the SDK's name, such as "EnvConfigCredentials".
func (s *Signer) source() string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	credentials, err := s.credentials.Retrieve(ctx)
	if err != nil || credentials.Source == "" {
		return "of an unknown source"
	}
	return "from " + credentials.Source
}

// correctClock updates the offset from a Date header. It returns false if the date is invalid or the current offset is
// accurate enough.
func (s *Signer) correctClock(date string) bool {
	theirs, err := http.ParseTime(date)
	if err != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	found := theirs.Sub(s.clock())
	if (found - s.offset).Abs() <= maxClockSkew {
		return false
	}
	s.offset, s.corrected = found, s.clock()
	// The expiry of the cached credentials was checked against the wrong clock.
	s.credentials.Invalidate()
	return true
}

// Behind describes the local clock for a given Offset, for example "6m0s behind" or "1h0m0s ahead".
func Behind(offset time.Duration) string {
	word := "behind"
	if offset < 0 {
		word = "ahead"
	}
	return offset.Abs().Round(time.Second).String() + " " + word
}
