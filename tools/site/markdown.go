package main

import (
	"regexp"
	"strings"
)

var (
	// citation matches a reference to the manual in the help or the OpenAPI document.
	citation = regexp.MustCompile(`\bdocs/((?:guides|reference|internals)/[\w/-]+\.md(?:#[\w-]+)?)`)
	// markup matches a code span, a flag, or a character that Markdown would interpret.
	markup = regexp.MustCompile("`[^`]*`|\\B--[a-z][a-z0-9-]*|[<*\\[\\\\|]|\\b_")
)

// prose turns text, whose only markup is code spans, into Markdown for a generated page.
func prose(text string) string {
	text = markup.ReplaceAllStringFunc(strings.TrimSpace(text), func(match string) string {
		switch match[0] {
		case '`':
			return match
		case '-':
			return code(match)
		case '<':
			return "&lt;"
		}
		return `\` + match
	})
	return citation.ReplaceAllString(text, "[$1](../$1)")
}

func code(text string) string { return "`" + text + "`" }

// document is a generated page, as a list of Markdown blocks.
type document []string

// add appends the blocks that are not empty.
func (d *document) add(blocks ...string) {
	for _, block := range blocks {
		if block != "" {
			*d = append(*d, block)
		}
	}
}

func (d *document) String() string { return strings.Join(*d, "\n\n") + "\n" }

func codeBlock(language, text string) string { return "```" + language + "\n" + text + "\n```" }

// table returns a table, or "" if it has no rows.
func table(rows [][]string, columns ...string) string {
	if len(rows) == 0 {
		return ""
	}
	lines := []string{"| " + strings.Join(columns, " | ") + " |", strings.Repeat("| --- ", len(columns)) + "|"}
	for _, cells := range rows {
		lines = append(lines, strings.Join(strings.Fields("| "+strings.Join(cells, " | ")+" |"), " "))
	}
	return strings.Join(lines, "\n")
}
