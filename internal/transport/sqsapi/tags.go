package sqsapi

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

func addTags(stored *record.SQSQueue, queueName string, tags map[string]string) error {
	for key, value := range tags {
		if problem := awsapi.TagProblem(key, value); problem != "" {
			return errParameter.with("%s", problem)
		}
		stored.Tags[key] = value
	}
	if len(stored.Tags) > awsapi.MaxTags {
		return errParameter.with("Too many tags added for queue %s.", queueName)
	}
	return nil
}

func (c *request) tagQueue() error {
	if len(c.in.Tags) == 0 {
		return missing("Tags")
	}
	return c.updateSQSSettings(func(stored *record.SQSQueue) error { return addTags(stored, c.q.name, c.in.Tags) })
}

func (c *request) untagQueue() error {
	if len(c.in.TagKeys) == 0 {
		return missing("TagKeys")
	}
	return c.updateSQSSettings(func(stored *record.SQSQueue) error {
		for _, key := range c.in.TagKeys {
			if problem := awsapi.TagKeyProblem(key); problem != "" {
				return errParameter.with("%s", problem)
			}
			delete(stored.Tags, key)
		}
		return nil
	})
}

func (c *request) listQueueTags() error {
	c.out.pairs("Tags", "Tag", "Key", sqsSettings(&c.q.sub.SubscriptionConfig).Tags)
	return nil
}
