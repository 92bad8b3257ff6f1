package docs_test

import (
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// block is a code block of a page, or a hidden step. docs/internals/testing.md describes the markers.
type block struct {
	language, code string
	// marker has the words of the comment "<!-- test: … -->" on the line before the block.
	marker []string
	// output is the text block that directly follows a command, and is at outputStart in the page. It is empty if there is none.
	output      string
	outputStart int
}

func (b block) has(word string) bool { return slices.Contains(b.marker, word) }

// needs returns the build tag of the test that runs the block, or "".
func (b block) needs() string {
	for _, tag := range []string{"postgres", "clients"} {
		if b.has(tag) {
			return tag
		}
	}
	return ""
}

var blockPattern = regexp.MustCompile("(?m)^<!-- test: (hidden[a-z ]*): (.*) -->$" +
	"|^(?:<!-- test: (.*) -->\n)?```(\\w*)\n((?s:.*?)\n)```$")

func parseBlocks(text string) (blocks []block) {
	previousEnd := 0
	for _, at := range blockPattern.FindAllStringSubmatchIndex(text, -1) {
		group := func(i int) string { return text[max(at[2*i], 0):max(at[2*i+1], 0)] }
		followsCommand := len(blocks) > 0 && blocks[len(blocks)-1].has("run") && strings.TrimSpace(text[previousEnd:at[0]]) == ""
		switch {
		case group(1) != "":
			blocks = append(blocks, block{language: "sh", code: group(2) + "\n", marker: strings.Fields(group(1))})
		case group(4) == "text" && group(3) == "" && followsCommand && blocks[len(blocks)-1].output == "":
			blocks[len(blocks)-1].output, blocks[len(blocks)-1].outputStart = group(5), at[10]
		default:
			blocks = append(blocks, block{language: group(4), code: group(5), marker: strings.Fields(group(3))})
		}
		previousEnd = at[1]
	}
	return blocks
}

// pages yields the path and text of every Markdown file in the repository, in lexical order.
func pages(t *testing.T) iter.Seq2[string, string] {
	return func(yield func(path, text string) bool) {
		err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
			name := d.Name()
			switch {
			case err != nil:
				return err
			case d.IsDir() && (len(name) > 2 && name[0] == '.' || name == "testdata" || name == "node_modules" || name == "out"):
				return fs.SkipDir
			case d.IsDir() || filepath.Ext(name) != ".md":
				return nil
			}
			text, err := os.ReadFile(path)
			if err == nil && !yield(path, string(text)) {
				err = fs.SkipAll
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
