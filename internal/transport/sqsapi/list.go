package sqsapi

import (
	"encoding/base64"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const maxPage = 1000

func (c *request) getQueueURL() error {
	name := c.in.QueueName
	if name == "" {
		return missing("QueueName")
	}
	if err := c.token.Authorize(name, c.action.rights...); err != nil {
		return err
	}
	if err := c.useAccount(c.in.QueueOwner); err != nil {
		return err
	}
	if _, err := c.open(c.ctx, name, cached); err != nil {
		return err
	}
	c.out.text("QueueUrl", c.url(name))
	return nil
}

func (c *request) listQueues() error {
	urls, err := c.listPage(c.in.QueueNamePrefix, c.queuesAmong)
	if len(urls) > 0 {
		c.out.texts("QueueUrls", "QueueUrl", urls)
	}
	return err
}

func (c *request) listDeadLetterSourceQueues() error {
	urls, err := c.listPage("", c.deadLetterSourcesAmong)
	c.out.texts("queueUrls", "QueueUrl", urls)
	return err
}

// listPage returns the URLs of the next page of the queues that filter returns, and renders NextToken.
func (c *request) listPage(prefix string, filter func([]*record.Name) ([]topics.Listed, error)) (urls []string, _ error) {
	if n := c.in.MaxResults; n != nil && (*n < 1 || *n > maxPage) {
		return nil, errParameter.with("Value for parameter MaxResults is invalid. Reason: MaxResults must be an integer between 1 and %d.", maxPage)
	}
	after, err := base64.RawURLEncoding.DecodeString(c.in.NextToken)
	if err != nil || len(after) > 0 && queue.ValidateTopicName("", string(after)) != nil {
		return nil, errParameter.with("Invalid NextToken value.")
	}
	limit := valueOr(c.in.MaxResults, maxPage)
	var names []string
	for cursor, more := string(after), true; more && len(names) <= limit; more = cursor != "" {
		var page []*record.Name
		if page, cursor, err = c.Topics.List(c.ctx, prefix, cursor, min(max(limit+1-len(names), meta.MaxGetKeys), maxPage)); err != nil {
			return nil, ignoreCode(err, queue.CodeInvalidArgument) // an invalid prefix matches no name
		}
		found, err := filter(page)
		if err != nil {
			return nil, err
		}
		for _, q := range found[:min(len(found), limit+1-len(names))] {
			if q.Err != nil {
				return nil, q.Err
			}
			names = append(names, q.Name)
		}
	}
	if len(names) > limit && c.in.MaxResults != nil {
		c.out.text("NextToken", base64.RawURLEncoding.EncodeToString([]byte(names[limit-1])))
	}
	for _, name := range names[:min(len(names), limit)] {
		urls = append(urls, c.url(name))
	}
	return urls, nil
}

// queuesAmong returns the topics that are queues and are visible to the caller.
func (c *request) queuesAmong(names []*record.Name) ([]topics.Listed, error) {
	visible := c.token.Scope()
	names = slices.DeleteFunc(names, func(name *record.Name) bool { return !visible.Covers(name.Name) })
	listed, err := c.Topics.ReadListed(c.ctx, names)
	if err != nil {
		return nil, err
	}
	return c.Topics.WithSubscription(c.ctx, listed, Subscription)
}

// deadLetterSourcesAmong returns the visible queues that send their dead letters to the request's queue.
func (c *request) deadLetterSourcesAmong(names []*record.Name) ([]topics.Listed, error) {
	listed, err := c.queuesAmong(names)
	if err != nil {
		return nil, err
	}
	return c.Topics.WithDeadLetterTopic(c.ctx, listed, c.q.m)
}
