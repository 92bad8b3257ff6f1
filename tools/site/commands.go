package main

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

var (
	// indented matches a run of indented lines, with the empty lines between them.
	indented = regexp.MustCompile(`(?m)^[ \t].*(?:\n+[ \t].*)*`)
	// listedCommand matches a row of a list of commands, and the further lines of its summary.
	listedCommand = regexp.MustCompile(`(?m)^  ([a-z][a-z0-9-]*) +(.*(?:\n   .*)*)`)
	// listedFlag matches a flag with its value. Its description extends to the next match.
	listedFlag  = regexp.MustCompile(`(?m)^  (?:-\w, |    )--\S+(?: \S+)*`)
	indentation = regexp.MustCompile(`(?m)^(  |\t)`)
)

// helpFunc returns the help of a command, given as the words after "spillway".
type helpFunc func(command []string) (string, error)

func helpOf(ctx context.Context, program string) helpFunc {
	return func(command []string) (string, error) {
		cmd := exec.CommandContext(ctx, program, append([]string{"help"}, command...)...)
		cmd.Env = []string{} // the builder's settings must not appear as defaults
		text, err := cmd.CombinedOutput()
		if err != nil {
			return "", fmt.Errorf("%s: %w: %s", cmd, err, text)
		}
		return string(text), nil
	}
}

// commandPages returns a page for each command and help topic that can be reached from the program's help.
func commandPages(help helpFunc) (*site, error) {
	s := &site{files: make(map[string]string)}
	root, err := s.addCommand(help, nil)
	if err != nil {
		return nil, err
	}
	root.title = "Commands"
	s.navigation = []*entry{root}
	return s, nil
}

// addCommand adds the pages of a command and its subcommands, and returns their navigation.
func (s *site) addCommand(help helpFunc, command []string) (*entry, error) {
	text, err := help(command)
	if err != nil {
		return nil, err
	}
	page, subcommands := commandPage(command, text)
	own := &entry{title: strings.Join(command, " "), target: "commands/" + commandFile(command)}
	s.files[own.target] = page
	if len(subcommands) == 0 {
		return own, nil
	}
	section := &entry{title: own.title, children: []*entry{own}}
	slices.SortFunc(subcommands, slices.Compare)
	for _, subcommand := range subcommands {
		child, err := s.addCommand(help, subcommand)
		if err != nil {
			return nil, err
		}
		section.children = append(section.children, child)
	}
	return section, nil
}

func commandFile(command []string) string { return cmp.Or(strings.Join(command, "-"), "index") + ".md" }

// commandPage converts the help of a command to Markdown, and returns the subcommands that it lists.
func commandPage(command []string, help string) (page string, subcommands [][]string) {
	description, sections, isCommand := strings.Cut(help, "\nUsage:\n")
	var d document
	if !isCommand {
		d.add("# spillway help "+strings.Join(command, " "), freeText(description))
		return d.String(), nil
	}
	d.add(strings.TrimSpace("# spillway "+strings.Join(command, " ")), freeText(description))
	for section := range strings.SplitSeq("Usage:\n"+strings.TrimSpace(sections), "\n\n") {
		title, body, hasTitle := strings.Cut(section, ":\n")
		switch {
		case !hasTitle || title[0] == ' ':
			d.add(freeText(section))
		case title == "Usage" || title == "Examples":
			d.add("## "+title, codeBlock("sh", indentation.ReplaceAllString(body, "")))
		case title == "Aliases":
			d.add("Aliases: " + strings.TrimSpace(body))
		case title == "Global flags": // a copy on each page would fill the results of a search
			d.add("The [global flags](index.md#flags) apply too.")
		case listedFlag.MatchString(body):
			d.add("## "+title, flagTable(body))
		default:
			var rows [][]string
			for _, row := range listedCommand.FindAllStringSubmatch(body, -1) {
				subcommand := append(slices.Clone(command), row[1])
				subcommands = append(subcommands, subcommand)
				rows = append(rows, []string{fmt.Sprintf("[%s](%s)", row[1], commandFile(subcommand)), prose(row[2])})
			}
			d.add("## "+title, table(rows, "Name", "Description"))
		}
	}
	return d.String(), subcommands
}

func flagTable(list string) string {
	var rows [][]string
	descriptions := listedFlag.Split(list, -1)[1:]
	for i, flag := range listedFlag.FindAllString(list, -1) {
		rows = append(rows, []string{code(strings.TrimSpace(flag)), prose(descriptions[i])})
	}
	return table(rows, "Flag", "Description")
}

// freeText converts paragraphs to Markdown. Indented lines keep their layout.
func freeText(text string) string {
	var d document
	blocks := indented.FindAllStringIndex(text, -1)
	end := 0
	for _, at := range blocks {
		d.add(prose(text[end:at[0]]), codeBlock("text", indentation.ReplaceAllString(text[at[0]:at[1]], "")))
		end = at[1]
	}
	d.add(prose(text[end:]))
	return strings.TrimSpace(d.String())
}
