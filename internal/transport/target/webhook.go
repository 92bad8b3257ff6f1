package target

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The lengths of a key in Standard Webhooks.
const minKeyBytes, maxKeyBytes = 24, 64

type webhook struct {
	o *Options
	// transport follows no redirect, as a client would.
	transport http.RoundTripper
	url       string
	key       []byte
}

func (t *Targets) webhook(c trigger.Config) (trigger.Target, error) {
	u, err := url.Parse(c.URL)
	switch {
	case err != nil || t.transports[u.Scheme] == nil || u.Hostname() == "":
		return nil, queue.Invalid("url", nil, "must be a URL such as https://example.com/hook")
	case u.User != nil:
		return nil, queue.Invalid("url", nil, "must not have a user or password, since it is shown; verify the signature instead")
	case u.Scheme == "http" && len(t.o.Allow) == 0:
		return nil, queue.Invalid("url", nil, "must be https, unless the server's webhook-allow names its address")
	}
	if address, err := netip.ParseAddr(u.Hostname()); err == nil { // only to say it early
		if err := (guard{t.o.Allow, u.Scheme == "https"}).check(address); err != nil {
			return nil, queue.Invalid("url", nil, "%v", err)
		}
	}
	key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.TrimPrefix(strings.TrimSpace(c.Secret), "whsec_"), "="))
	if err != nil || len(key) < minKeyBytes || len(key) > maxKeyBytes {
		return nil, queue.Invalid("secret", nil, "must be whsec_ and %d to %d bytes in base64, as from: echo whsec_$(openssl rand -base64 32)", minKeyBytes, maxKeyBytes)
	}
	return &webhook{&t.o, t.transports[u.Scheme], c.URL, key}, nil
}

// Deliver implements trigger.Target.
func (w *webhook) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	return w.o.deliver(&b, func(e event) trigger.Result {
		resp, err := w.post(ctx, &b, e)
		if err != nil {
			return trigger.Result{Err: plain(ctx, err), Throttled: errors.Is(err, errNotAllowed)}
		}
		defer func() { _ = resp.Body.Close() }()
		answer, err := io.ReadAll(io.LimitReader(resp.Body, invoke.MaxBytes+1))
		switch {
		case resp.StatusCode/100 != 2:
			return refused(resp)
		case err != nil: // the rest may have named failures
			return trigger.Result{Err: fmt.Errorf("read the answer: %w", plain(ctx, err))}
		case len(answer) > invoke.MaxBytes:
			return trigger.Result{Err: errResponseTooLarge}
		}
		return e.judge(answer)
	})
}

func (w *webhook) post(ctx context.Context, b *trigger.Batch, e event) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url, bytes.NewReader(e.json))
	if err != nil {
		return nil, err
	}
	id := webhookID(b, e.messages)
	now := strconv.FormatInt(time.Now().Unix(), 10)
	mac := hmac.New(sha256.New, w.key)
	mac.Write([]byte(id + "." + now + "."))
	mac.Write(e.json)
	req.Header = http.Header{
		"Content-Type": {"application/json"}, "User-Agent": {"spillway"},
		"Webhook-Id": {id}, "Webhook-Timestamp": {now}, "Webhook-Signature": {"v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))},
		"Idempotency-Key": nil, // not sent; net/http then tries again if a connection was closed while idle
	}
	return w.transport.RoundTrip(req)
}

func refused(resp *http.Response) trigger.Result {
	err := fmt.Errorf("the webhook answers %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	if resp.StatusCode/100 == 3 {
		err = fmt.Errorf("%w; redirects are not followed", err)
	}
	after := resp.Header.Get("Retry-After")
	seconds, _ := strconv.ParseUint(after, 10, 32)
	wait := time.Duration(seconds) * time.Second
	if at, err := http.ParseTime(after); err == nil {
		wait = max(0, time.Until(at))
	}
	result := trigger.Result{Err: err, RetryAfter: min(wait, trigger.MaxRetryAfter)}
	switch resp.StatusCode {
	case http.StatusTooManyRequests:
		result.Throttled, result.Overloaded = true, wait > 0
	case http.StatusServiceUnavailable:
		result.Overloaded = wait > 0
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusRequestTimeout, http.StatusGone:
		// These concern the endpoint, and any other message would get the same.
	default:
		result.Rejected = resp.StatusCode/100 == 4
	}
	return result
}

// plain words the error of a call for a trigger's owner, without the URL.
func plain(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errors.New("no answer within the timeout")
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		return e.Err
	}
	return err
}
