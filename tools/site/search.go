package main

import "strings"

// notSearchable is the front matter that keeps a page out of Zensical's search index.
const notSearchable = "---\nsearch:\n  exclude: true\n---\n\n"

// excludeFromSearch keeps the pages at and below e out of the search, which cannot give them a lower rank.
func (s *site) excludeFromSearch(e *entry) {
	if text, ok := s.files[e.target]; ok {
		s.files[e.target] = notSearchable + text
	}
	for _, child := range e.children {
		s.excludeFromSearch(child)
	}
}

// stopWords are the words of a question that its answer need not contain.
var stopWords = strings.Fields(`a an the I my we our you your it its this that there
	am is are be do does can could should will would how what when where which why
	and or if of to in on at by for from with`)

// searchSeparator returns the JavaScript pattern that splits both pages and queries into terms.
//
// Zensical's search requires every term of a query, and has neither stop words nor stemming. This pattern is its only setting,
// so it treats stop words and English endings as separators too: "how do I upgrade?" then finds "Upgrading". The theme
// embeds the pattern in one of its own, so it must have no capturing group.
func searchSeparator() string {
	const (
		// Zensical's default, and the question mark.
		punctuation = `[\s\-_,:!?=\[\]()\\"` + "`" + `/]+|\.(?!\d)`
		// Short words keep their endings, and so do "status", "access", "Redis" and "https".
		ending    = `(?:'s|(?<=[A-Za-z]{4})(?:ings?|ie[sd]|e[sd]?|(?<![aeiou])y(?:ing)?)|(?<=[A-Za-z]{3})(?<![isu])(?<!http)s)`
		wordStart = `(?<![A-Za-z0-9'])`
		wordEnd   = `(?![A-Za-z0-9'])`
	)
	words := make([]string, len(stopWords))
	for i, word := range stopWords {
		// The search does not ignore case while it splits.
		words[i] = "[" + strings.ToUpper(word[:1]) + strings.ToLower(word[:1]) + "]" + word[1:]
	}
	return punctuation + "|" + ending + wordEnd + "|" + wordStart + "(?:" + strings.Join(words, "|") + ")" + wordEnd
}
