package sqsapi

import (
	"cmp"
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// URLs and ARNs have these unless the caller has named others.
const (
	defaultAccount = "000000000000"
	defaultRegion  = "us-east-1"
)

// sqsQueue is a queue as it was read. name is what the caller calls it, which may be a link.
type sqsQueue struct {
	name string
	m    *topics.Map
	sub  *record.Subscription
}

func (q sqsQueue) fifo() bool { return q.sub.OrderedByKey() }

// kept is empty for a subscription that the own API made.
func kept(c *record.SubscriptionConfig) record.SQSQueue {
	if c.SQS == nil {
		return record.SQSQueue{}
	}
	return *c.SQS
}

// attribute is one of those that no other setting holds; empty if it was not set.
func (q sqsQueue) attribute(name string) string {
	return kept(&q.sub.SubscriptionConfig).Attributes[name]
}

// open finds a queue. If there is none (isNoQueue), q.m is the topic of that name, or nil.
func (a *API) open(ctx context.Context, name string, how lookup) (q sqsQueue, err error) {
	if q.name = name; how == fresh {
		q.m, err = a.Topics.Reload(ctx, name)
	} else {
		q.m, err = a.Topics.Open(ctx, name)
	}
	if err == nil {
		q.sub = q.m.Subscriptions[Subscription]
	}
	switch {
	case q.sub != nil, err != nil && !queue.Is(err, queue.KindInvalid):
		return q, err
	case how == cached: // another process may just have created it
		return a.open(ctx, name, fresh)
	}
	return q, &queue.Error{Op: "open queue", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound}
}

// openAddressed opens the queue of QueueUrl, or else of the request's path.
func (c *call) openAddressed() (err error) {
	address := cmp.Or(c.in.QueueURL, c.x.Request.URL.Path)
	if address == "/" {
		return missing("QueueUrl")
	}
	var name string
	if c.account, name = splitPath(address); name == "" {
		if strings.Contains(address, "://") {
			return noSuchQueue()
		}
		return errAddress.with("The address %s is not valid for this endpoint.", address)
	}
	if err := c.token.Authorize(name, c.action.rights...); err != nil {
		return err
	}
	c.q, err = c.open(c.ctx, name, c.action.lookup)
	return err
}

// splitPath finds the queue's name at the end of a URL or path, and the account if that stands before it.
func splitPath(address string) (account, name string) {
	if _, rest, ok := strings.Cut(address, "://"); ok {
		_, address, _ = strings.Cut(rest, "/")
	}
	address = strings.TrimSuffix(strings.TrimSpace(address), "/")
	slash := strings.LastIndexByte(address, '/')
	before := address[:max(slash, 0)]
	if account = before[strings.LastIndexByte(before, '/')+1:]; !isAccount(account) {
		account = ""
	}
	return account, address[slash+1:]
}

func isAccount(s string) bool { return len(s) == len(defaultAccount) && isDigits(s) }

func isDigits(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool { return r < '0' || r > '9' })
}

func (c *call) url(name string) string {
	url := c.x.URL("/" + cmp.Or(c.account, defaultAccount) + "/" + name)
	if rest, ok := strings.CutPrefix(url, "http:"); ok && c.x.Request.Header.Get("X-Forwarded-Proto") == "https" {
		return "https:" + rest
	}
	return url
}

// arn is in the region that the caller has signed for.
func (c *call) arn(name string) string {
	region := defaultRegion
	if scope := strings.Split(c.x.Request.Header.Get("Authorization"), "/"); len(scope) == 5 && isName(scope[2]) {
		region = scope[2] // after the key and the day
	}
	return "arn:aws:sqs:" + region + ":" + cmp.Or(c.account, defaultAccount) + ":" + name
}

// nameInARN is empty for what is not a queue's ARN.
func nameInARN(arn string) string {
	if parts := strings.SplitN(arn, ":", 7); len(parts) == 6 && parts[0] == "arn" && parts[2] == "sqs" {
		return parts[5]
	}
	return ""
}
