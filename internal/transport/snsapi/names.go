package snsapi

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxNameBytes is SNS's limit for the name of a topic.
	maxNameBytes = 256
	// maxPlainNameBytes is the longest name that fits into a native name. Longer ones keep their first keptNameBytes.
	maxPlainNameBytes = queue.MaxNameBytes - len(record.SNSSuffix)
	keptNameBytes     = 160
	// attrFullName is a stored attribute that clients do not see. It has the name of a topic whose native name is abbreviated.
	attrFullName = "spillway:name"
)

// NativeName returns the native name of an SNS topic. The end of a name that is too long is replaced by a hash, so the
// prefixes of keys still apply to it. The dot before the hash keeps CreateTopic from giving that name to another topic.
func NativeName(name string) string {
	if len(name) <= maxPlainNameBytes {
		return name + record.SNSSuffix
	}
	return fmt.Sprintf("%s.%.16x%s", name[:keptNameBytes], sha256.Sum256([]byte(name)), record.SNSSuffix)
}

// snsName is the inverse of NativeName. It ignores a full name from before a rename or a fork.
func snsName(native string, t *record.SNSTopic) string {
	if full := t.Attributes[attrFullName]; full != "" && NativeName(full) == native {
		return full
	}
	return strings.TrimSuffix(native, record.SNSSuffix)
}

// isTopicName reports whether a request may address a topic by this name. New topics must also pass checkNewName.
func isTopicName(name string) bool {
	if len(name) > maxPlainNameBytes {
		return checkNewName(name) == nil
	}
	return queue.ValidateTopicName("", name) == nil
}
