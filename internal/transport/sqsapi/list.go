package sqsapi

import (
	"encoding/base64"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxPage = 1000
	// listReaders is how many topics a listing reads concurrently.
	listReaders = 32
)

func (c *request) getQueueURL() error {
	name := c.in.QueueName
	if name == "" {
		return missing("QueueName")
	}
	if err := c.token.Authorize(name, c.action.rights...); err != nil {
		return err
	}
	if _, err := c.open(c.ctx, name, cached); err != nil {
		return err
	}
	if awsapi.IsAccount(c.in.QueueOwner) {
		c.account = c.in.QueueOwner
	}
	c.out.text("QueueUrl", c.url(name))
	return nil
}

func (c *request) listQueues() error {
	urls, err := c.listPage(c.in.QueueNamePrefix, func(sqsQueue) (bool, error) { return true, nil })
	if len(urls) > 0 {
		c.out.texts("QueueUrls", "QueueUrl", urls)
	}
	return err
}

func (c *request) listDeadLetterSourceQueues() error {
	urls, err := c.listPage("", c.isDeadLetterSource)
	c.out.texts("queueUrls", "QueueUrl", urls)
	return err
}

// isDeadLetterSource reports whether q sends its dead letters to the request's queue.
func (c *request) isDeadLetterSource(q sqsQueue) (bool, error) {
	if !q.sub.DeadLetters() {
		return false, nil
	}
	dead, err := c.Topics.DeadLetterTopic(c.ctx, q.m, q.sub)
	return err == nil && dead.ID() == c.q.m.ID(), err
}

// listPage returns the URLs of the next page of matching queues, and renders NextToken.
func (c *request) listPage(prefix string, match func(sqsQueue) (bool, error)) (urls []string, _ error) {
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
		var topics []*record.Name
		if topics, cursor, err = c.Topics.List(c.ctx, prefix, cursor, min(max(limit+1-len(names), listReaders), maxPage)); err != nil {
			return nil, ignoreCode(err, queue.CodeInvalidArgument) // an invalid prefix matches no name
		}
		found, err := c.matchingQueues(topics, match)
		if err != nil {
			return nil, err
		}
		names = append(names, found...)
	}
	if len(names) > limit && c.in.MaxResults != nil {
		c.out.text("NextToken", base64.RawURLEncoding.EncodeToString([]byte(names[limit-1])))
	}
	for _, name := range names[:min(len(names), limit)] {
		urls = append(urls, c.url(name))
	}
	return urls, nil
}

// matchingQueues returns the names of the topics that are queues, match, and are visible to the caller.
func (c *request) matchingQueues(topics []*record.Name, match func(sqsQueue) (bool, error)) ([]string, error) {
	names := make([]string, len(topics))
	var g errgroup.Group
	g.SetLimit(listReaders)
	for i, t := range topics {
		if t.IsLink() || c.token.Authorize(t.Name, c.action.rights...) != nil {
			continue
		}
		g.Go(func() error {
			q, err := c.open(c.ctx, t.Name, fresh)
			if ok := false; err == nil {
				ok, err = match(q)
				if ok {
					names[i] = t.Name
				}
			}
			if isNoQueue(err) {
				return nil
			}
			return err
		})
	}
	err := g.Wait()
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), err
}
