package diagnose

import (
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awspolicy"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Notices returns the notices about the SNS attributes of a topic and the SQS attributes of one of its subscriptions,
// which may be nil.
func Notices(t *record.Topic, sub *record.Subscription) []wire.Notice {
	var notices []wire.Notice
	if t.Config.SNS != nil {
		notices = appendNotices(notices, t.Config.SNS.Attributes)
	}
	if sub != nil && sub.SQS != nil {
		notices = appendNotices(notices, sub.SQS.Attributes)
	}
	return notices
}

// NoticesOfChange returns the notices about those attributes in set that differ from the previous ones.
func NoticesOfChange(previous, set map[string]string) []wire.Notice {
	changed := maps.Clone(set)
	maps.DeleteFunc(changed, func(name, value string) bool { return previous[name] == value })
	return appendNotices(nil, changed)
}

// appendNotices adds the notices that are not in the list yet, and sorts it by code.
func appendNotices(notices []wire.Notice, attributes map[string]string) []wire.Notice {
	for name, value := range attributes {
		if n, ok := noticeOf(name, value); ok && !slices.Contains(notices, n) {
			notices = append(notices, n)
		}
	}
	slices.SortFunc(notices, func(a, b wire.Notice) int { return strings.Compare(a.Code, b.Code) })
	return notices
}

// noticeOf returns the notice about an attribute of SQS or SNS. Notices quote no values, so every caller may see them.
func noticeOf(name, value string) (_ wire.Notice, ok bool) {
	switch {
	case value == "":
	case name == "Policy" && len(awspolicy.Denials(value)) > 0:
		return wire.Notice{
			Code:    wire.NoticePolicyNotEnforced,
			Message: "The access policy is stored, but denies nothing. Restrict access with the rights and prefixes of keys, and serve only HTTPS.",
		}, true
	case name == "KmsMasterKeyId", name == "SqsManagedSseEnabled" && strings.EqualFold(value, "true"):
		return wire.Notice{
			Code:    wire.NoticeNotEncrypted,
			Message: "The KMS key or encryption setting is stored, but encrypts nothing. Encrypt the server's disk, database or bucket instead.",
		}, true
	case strings.HasSuffix(name, "FeedbackRoleArn"), name == "TracingConfig" && value == "Active":
		return wire.Notice{
			Code:    wire.NoticeMonitoringIgnored,
			Message: "Delivery status logging and active tracing are stored, but record nothing. The status and the metrics show failed deliveries.",
		}, true
	}
	return wire.Notice{}, false
}
