package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// typesSource returns the public types of the settings.
func typesSource(groups []group) string {
	var b strings.Builder
	b.WriteString("import { Duration, Size } from 'aws-cdk-lib';\nimport type { ITopic } from './topic';\n")
	pending := enums()
	for _, g := range groups {
		fmt.Fprintf(&b, "\n/** The settings of a %s. */\nexport interface %sOptions {\n", g.words(), g.kind)
		for _, s := range g.settings {
			tsType, _ := s.typeScript()
			fmt.Fprintf(&b, "  /**\n   * %s\n   *\n   * @default - %s\n   */\n  readonly %s?: %s;\n", g.description(s), g.defaultOf(s), s.property(), tsType)
		}
		b.WriteString("}\n")
		for _, s := range g.settings {
			if e, ok := pending[s.key]; ok {
				delete(pending, s.key)
				fmt.Fprintf(&b, "\n/** The values of `%sOptions.%s`. */\nexport enum %s {\n", g.kind, s.property(), e.name)
				for _, value := range e.values {
					fmt.Fprintf(&b, "  %s = '%s',\n", strings.ToUpper(value), value)
				}
				b.WriteString("}\n")
			}
		}
	}
	return b.String()
}

// defaultPattern matches the default at the end of a flag's description.
const defaultPattern = ` \(default:? (.*)\)$|; default: (.*)$`

// description turns the flag's description into a sentence about the property.
func (g group) description(s setting) string {
	text := regexp.MustCompile(defaultPattern).ReplaceAllString(s.flag.Usage, "")
	// These parts describe the syntax of the command line.
	syntax := "`|; may be repeated.*|, as `name=value`| or forever|; also resets the burst"
	if _, kind := s.typeScript(); kind != "plain" {
		syntax += `|, as in [^;]*`
	}
	text = g.withPropertyNames(regexp.MustCompile(syntax).ReplaceAllString(text, ""))
	return capitalize(text) + "."
}

func (g group) defaultOf(s setting) string {
	if text, ok := g.defaults[s.key]; ok {
		return text
	}
	text := s.flag.DefValue
	if match := regexp.MustCompile(defaultPattern).FindStringSubmatch(s.flag.Usage); match != nil {
		text = cmp.Or(match[1], match[2])
	} else if strings.Trim(text, "0s[]") == "" {
		text = "not declared"
	}
	// The library's triggers have only functions as targets.
	return g.withPropertyNames(regexp.MustCompile(` for a function, \d+ with --forward, otherwise \d+|\d+ with --forward, otherwise `).ReplaceAllString(text, ""))
}

// withPropertyNames replaces the flags that a text mentions.
func (g group) withPropertyNames(text string) string {
	return regexp.MustCompile(`--[a-z-]+`).ReplaceAllStringFunc(text, func(flag string) string {
		for _, s := range g.settings {
			if "--"+s.key == flag {
				return "`" + s.property() + "`"
			}
		}
		return flag
	})
}
