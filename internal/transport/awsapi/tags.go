package awsapi

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// MaxTags bounds the tags of a queue or topic.
	MaxTags          = 50
	maxTagKeyChars   = 128
	maxTagValueChars = 256
	tagCharacters    = "may only contain unicode letters, digits, whitespace, or one of these symbols: _ . : / = + - @"
)

// TagKeyProblem returns why a tag with this key can be neither set nor removed, or "".
func TagKeyProblem(key string) string {
	switch {
	case key == "" || utf8.RuneCountInString(key) > maxTagKeyChars:
		return fmt.Sprintf("Tag keys must be between 1 and %d characters in length.", maxTagKeyChars)
	case strings.HasPrefix(strings.ToLower(key), "aws:"):
		return "Caller is an end user and not allowed to mutate system tags"
	}
	return ""
}

// TagProblem returns why a tag is invalid, or "".
func TagProblem(key, value string) string {
	if problem := TagKeyProblem(key); problem != "" {
		return problem
	}
	foreign := func(r rune) bool {
		return !unicode.In(r, unicode.L, unicode.M, unicode.N, unicode.Z) && !strings.ContainsRune("_.:/=+-@", r)
	}
	switch {
	case utf8.RuneCountInString(value) > maxTagValueChars:
		return fmt.Sprintf("Tag values must be between 0 and %d characters in length.", maxTagValueChars)
	case strings.ContainsFunc(key, foreign):
		return "Tag keys " + tagCharacters
	case strings.ContainsFunc(value, foreign):
		return "Tag values " + tagCharacters
	}
	return ""
}
