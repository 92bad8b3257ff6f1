package sqsapi

import (
	"cmp"
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// sqsQueue is a snapshot of a queue. name is the name that the request used, which may be a link.
type sqsQueue struct {
	name string
	m    *catalog.Map
	sub  *record.Subscription
}

func (q sqsQueue) fifo() bool { return q.sub.OrderedByKey() }

// sqsSettings returns the SQS settings stored in a config. They are empty for a subscription that the native API
// created.
func sqsSettings(c *record.SubscriptionConfig) record.SQSQueue {
	if c.SQS == nil {
		return record.SQSQueue{}
	}
	return *c.SQS
}

// attribute returns a queue attribute that no native setting can hold, or "" if it is not set.
func (q sqsQueue) attribute(name string) string {
	return sqsSettings(&q.sub.SubscriptionConfig).Attributes[name]
}

// open looks up a queue. If the queue does not exist (see isNoQueue), q.m is the topic of that name, or nil.
func (a *API) open(ctx context.Context, name string, mode lookup) (q sqsQueue, err error) {
	q.name = name
	if mode == fresh {
		q.m, err = a.Catalog.Reload(ctx, name)
	} else {
		q.m, err = a.Catalog.Open(ctx, name)
	}
	if err == nil {
		q.sub, err = q.m.Subscriptions[Subscription], q.m.DamagedSubscriptions[Subscription]
	}
	switch {
	case q.sub != nil, err != nil && !queue.Is(err, queue.KindInvalid):
		return q, err
	case mode == cached: // another process may have just created the queue
		return a.open(ctx, name, fresh)
	}
	return q, &queue.Error{Op: "open queue", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound}
}

// openAddressed opens the queue that QueueUrl names, or else the request's path.
func (c *request) openAddressed() (err error) {
	address := cmp.Or(c.in.QueueURL, c.x.Request.URL.Path)
	if address == "/" {
		return missing("QueueUrl")
	}
	account, name := splitPath(address)
	if name == "" {
		if strings.Contains(address, "://") {
			return noSuchQueue()
		}
		return errAddress.with("The address %s is not valid for this endpoint.", address)
	}
	if err := c.token.Authorize(name, c.action.rights...); err != nil {
		return err
	}
	if err := c.useAccount(account); err != nil {
		return err
	}
	c.q, err = c.open(c.ctx, name, c.action.lookup)
	return err
}

// useAccount handles the account in which a request looks for its queue. The response repeats that account.
func (c *request) useAccount(account string) error {
	if g := c.guards(); g.RefusesAccount(account) {
		return errNoQueue.with("The specified queue does not exist or you do not have access to it. %s.", g.AccountAdvice())
	}
	if awsapi.IsAccount(account) {
		c.account = account
	}
	return nil
}

// isQueuePath reports whether a path is that of a queue URL: /ACCOUNT/NAME as in SQS, /queue/NAME as in ElasticMQ and
// early versions of LocalStack, or /queue/REGION/ACCOUNT/NAME as in LocalStack's strategies "path" and "dynamic".
func isQueuePath(path string) bool {
	account, _ := splitPath(path)
	return awsapi.IsAccount(account) && strings.HasPrefix(path[1:], account) || strings.HasPrefix(path, "/queue/")
}

// splitPath returns the queue name at the end of a URL or path, and the account if a number precedes the name. The
// number may have the wrong length, so that a mistyped account does not pass for the server's own.
func splitPath(address string) (account, name string) {
	if _, rest, ok := strings.Cut(address, "://"); ok {
		_, address, _ = strings.Cut(rest, "/")
	}
	address = strings.TrimSuffix(strings.TrimSpace(address), "/")
	slash := strings.LastIndexByte(address, '/')
	before := address[:max(slash, 0)]
	account = before[strings.LastIndexByte(before, '/')+1:]
	if strings.Trim(account, "0123456789") != "" {
		account = ""
	}
	return account, address[slash+1:]
}

func (c *request) url(name string) string {
	return c.x.URL("/" + cmp.Or(c.account, c.Account) + "/" + name)
}

// arn returns a queue's ARN, in the region for which the request was signed.
func (c *request) arn(name string) string {
	region, _ := awsapi.SigningScope(c.x.Request)
	return "arn:aws:sqs:" + region + ":" + cmp.Or(c.account, c.Account) + ":" + name
}
