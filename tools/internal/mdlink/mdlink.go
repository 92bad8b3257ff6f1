// Package mdlink rewrites the relative links of a Markdown page that is published outside the repository.
//
// It finds links, images and link definitions. It leaves code and absolute URLs unchanged, and does not look into HTML.
package mdlink

import (
	"path"
	"regexp"
	"strings"
)

// pattern also matches code, so that no link is found inside it.
var pattern = regexp.MustCompile("(?ms)^```.*?\n```|`[^`\n]*`|(!\\[[^\\]]*)?(\\]\\(|^\\[[^\\]\n]+\\]: +)([^)\\s]+)") //nolint:gocritic // with (?m), the second ^ is the start of a line

// Rewrite replaces the file of each relative link in text with the result of address, and keeps the link's fragment. Both page
// and file are paths from the repository's root.
func Rewrite(text, page string, address func(file string, image bool) string) string {
	return pattern.ReplaceAllStringFunc(text, func(match string) string {
		parts := pattern.FindStringSubmatch(match)
		image, opening, target := parts[1], parts[2], parts[3]
		if target == "" || strings.Contains(target, ":") {
			return match
		}
		file, _, _ := strings.Cut(target, "#")
		fragment := target[len(file):]
		if file == "" {
			file = path.Base(page)
		}
		return image + opening + address(path.Join(path.Dir(page), file), image != "") + fragment
	})
}
