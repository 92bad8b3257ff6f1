package sqsapi

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	maxTags          = 50
	maxTagKeyChars   = 128
	maxTagValueChars = 256
	tagCharacters    = "may only contain unicode letters, digits, whitespace, or one of these symbols: _ . : / = + - @"
)

func checkTagKey(key string) error {
	switch {
	case key == "" || utf8.RuneCountInString(key) > maxTagKeyChars:
		return errParameter.with("Tag keys must be between 1 and %d characters in length.", maxTagKeyChars)
	case strings.HasPrefix(strings.ToLower(key), "aws:"):
		return errParameter.with("Caller is an end user and not allowed to mutate system tags")
	}
	return nil
}

func addTags(stored *record.SQSQueue, queueName string, tags map[string]string) error {
	foreign := func(r rune) bool {
		return !unicode.In(r, unicode.L, unicode.M, unicode.N, unicode.Z) && !strings.ContainsRune("_.:/=+-@", r)
	}
	for key, value := range tags {
		if err := checkTagKey(key); err != nil {
			return err
		}
		switch {
		case utf8.RuneCountInString(value) > maxTagValueChars:
			return errParameter.with("Tag values must be between 0 and %d characters in length.", maxTagValueChars)
		case strings.ContainsFunc(key, foreign):
			return errParameter.with("Tag keys " + tagCharacters)
		case strings.ContainsFunc(value, foreign):
			return errParameter.with("Tag values " + tagCharacters)
		}
		stored.Tags[key] = value
	}
	if len(stored.Tags) > maxTags {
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
			if err := checkTagKey(key); err != nil {
				return err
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
