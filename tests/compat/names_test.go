package compat

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestNames covers names that users depend on but that a quick test cannot observe at run time, because they appear only
// on AWS or after minutes of background work. It finds them as string literals in the source.
func TestNames(t *testing.T) {
	kinds := []struct {
		name           string
		files, literal *regexp.Regexp
	}{
		{"Prometheus metric", regexp.MustCompile(`^(internal|pkg)/`), regexp.MustCompile(`"(spillway_\w+)"`)},
		{"CloudWatch name", regexp.MustCompile(`/emf/`), regexp.MustCompile(`(?m)^(?:const |\t)[A-Z]\w* += "(\w+)"`)},
		{"variable of the command line", regexp.MustCompile(`^cmd/spillway/internal/(cli|(data/)?command)/`), regexp.MustCompile(`"(SPILLWAY_\w+)=?"`)},
		{"variable of the functions", regexp.MustCompile(`^functions/`), regexp.MustCompile(`"(SPILLWAY_\w+)"`)},
		{"CDK setting", regexp.MustCompile(`^infra/settings\.go$`), regexp.MustCompile(`(?m)^\t\t\{(?:key: )?"([a-z]\w*)",`)},
		{"template parameter", regexp.MustCompile(`^infra/\w+\.go$`), regexp.MustCompile(`(?:name: |codeBucket = )"([a-z]\w*)"`)},
		{"stack output", regexp.MustCompile(`^infra/(app|spillway/deployment)\.go$`), regexp.MustCompile(`(?m)^\t\t\{(?:id: )?"([A-Z]\w*)",`)},
	}
	var names []string
	for _, dir := range []string{"cmd", "functions", "infra", "internal", "pkg"} {
		must(t, filepath.WalkDir(filepath.Join(root, dir), func(file string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "node_modules":
				return filepath.SkipDir
			case !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go"):
				return nil
			}
			source := string(read(t, file))
			for _, kind := range kinds {
				if !kind.files.MatchString(strings.TrimPrefix(filepath.ToSlash(file), root+"/")) {
					continue
				}
				for _, match := range kind.literal.FindAllStringSubmatch(source, -1) {
					names = append(names, kind.name+" "+match[1])
				}
			}
			return nil
		}))
	}
	checkBaseline(t, "names.txt", names)
}
