package queue

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// ValidateTopicName checks a topic or link name: dot-separated, non-empty parts of A-Z a-z 0-9 _ -,
// at most MaxNameBytes. The error names field.
func ValidateTopicName(field, name string) error {
	if err := validateNameChars(field, name); err != nil {
		return err
	}
	for part := range strings.SplitSeq(name, ".") {
		if part == "" {
			return Invalid(field, nil, "has an empty part; parts are separated by single dots, as in shop.orders.eu")
		}
	}
	return nil
}

// ValidateSubscriptionName checks a subscription name: A-Z a-z 0-9 _ - and dots inside, at most
// MaxNameBytes.
func ValidateSubscriptionName(field, name string) error {
	return ValidateTopicName(field, name)
}

func validateNameChars(field, name string) error {
	if name == "" {
		return Invalid(field, nil, "is empty")
	}
	if len(name) > MaxNameBytes {
		return Invalid(field, MaxNameBytes, "is longer than %d bytes", MaxNameBytes)
	}
	for _, c := range []byte(name) {
		ok := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' ||
			c == '_' || c == '-' || c == '.'
		if !ok {
			return Invalid(field, nil, "may contain only A-Z a-z 0-9 _ - and dots between parts")
		}
	}
	return nil
}

// ValidateToken checks an id that a client chooses, such as a producer id, a dedup_id or an Idempotency-Key. It must be
// 1 to limit bytes of UTF-8 without control characters. The error is of KindInvalid and names field.
func ValidateToken(field, s string, limit int) error {
	if problem, bound := checkToken(s, limit); problem != "" {
		return Invalid(field, bound, "%s", problem)
	}
	return nil
}

// ValidateEntryName checks a key of a client-supplied map, such as headers or attributes. It must be 1 to
// MaxHeaderNameBytes bytes of UTF-8 without control characters. field names the map in the error.
func ValidateEntryName(field, name string) error {
	if problem, bound := checkToken(name, MaxHeaderNameBytes); problem != "" {
		return Invalid(field, bound, "a name %s", problem)
	}
	return nil
}

// checkToken describes why a token is invalid, with the limit that it exceeds, if any. It returns "" for a valid token.
func checkToken(s string, limit int) (problem string, bound any) {
	switch {
	case s == "":
		return "is empty", nil
	case len(s) > limit:
		return fmt.Sprintf("is longer than %d bytes", limit), limit
	case !utf8.ValidString(s):
		return "is not valid UTF-8", nil
	case strings.ContainsFunc(s, unicode.IsControl):
		return "contains a control character", nil
	}
	return "", nil
}

// ValidateHeaders checks a message's headers: at most MaxHeaders, MaxHeadersBytes together, names of
// 1 to MaxHeaderNameBytes bytes without control characters, all UTF-8.
func ValidateHeaders(field string, headers map[string]string) error {
	return ValidateEntries(field, headers, MaxHeaders, MaxHeadersBytes)
}

// ValidateEntries checks a client's map: the number of entries, their total size, their names by ValidateEntryName, and
// that values are UTF-8.
func ValidateEntries(field string, entries map[string]string, maxEntries, maxBytes int) error {
	if len(entries) > maxEntries {
		return Invalid(field, maxEntries, "has %d entries, more than %d", len(entries), maxEntries)
	}
	total := 0
	for name, value := range entries {
		if err := ValidateEntryName(field, name); err != nil {
			return err
		}
		if !utf8.ValidString(value) {
			return Invalid(field, nil, "a value is not valid UTF-8")
		}
		total += len(name) + len(value)
	}
	if total > maxBytes {
		return Invalid(field, maxBytes, "is larger than %d bytes", maxBytes)
	}
	return nil
}
