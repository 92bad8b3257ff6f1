package snsapi

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

type tag struct {
	Key   string `query:"Key"`
	Value string `query:"Value"`
}

func addTags(t *record.SNSTopic, tags []tag) error {
	for i, added := range tags {
		if slices.ContainsFunc(tags[:i], func(other tag) bool { return other.Key == added.Key }) {
			return invalid("Duplicated keys are not allowed.")
		}
		if problem := awsapi.TagProblem(added.Key, added.Value); problem != "" {
			return invalid("Tags Reason: %s", problem)
		}
		t.Tags[added.Key] = added.Value
		if len(t.Tags) > awsapi.MaxTags {
			return errTagLimit.with("Could not complete request: tag quota of per resource exceeded")
		}
	}
	return nil
}

func (c *request) tagResource() error {
	return c.editTopic(func(t *record.SNSTopic) error { return addTags(t, c.in.Tags) })
}

func (c *request) untagResource() error {
	return c.editTopic(func(t *record.SNSTopic) error {
		for _, key := range c.in.TagKeys {
			if problem := awsapi.TagKeyProblem(key); problem != "" {
				return invalid("TagKeys Reason: %s", problem)
			}
			delete(t.Tags, key)
		}
		return nil
	})
}

func (c *request) listTagsForResource() error {
	m, err := c.openTopic()
	if err != nil {
		return err
	}
	c.renderMap("Tags", "member", "Key", "Value", m.Topic.Config.SNS.Tags)
	return nil
}
