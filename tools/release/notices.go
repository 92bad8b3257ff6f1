package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const noticesHeader = `Third-party notices of Spillway

The program and the Lambda functions contain the software below. Each text follows the names of all the files that have it.
The source of a Go module is available at https://proxy.golang.org/MODULE/@v/VERSION.zip, or with
"go mod download MODULE@VERSION".
`

const (
	// functionTags are the build tags of tools/functions.
	functionTags = "lambda.norpc,nethttpomithttp2,nocredentialchain"

	consolePackage = "console/package.json"
	consoleBundle  = "internal/console/dist/console.js"
)

var (
	licenseName = regexp.MustCompile(`(?i)^(licen[sc]e|copying)([-_.].*)?$`)
	noticeName  = regexp.MustCompile(`(?i)^(notice|patents)([-_.].*)?$`)
	// otherLicenses maps a folder of packages to a license that its name does not reveal, as a path in the module.
	otherLicenses = map[string]string{"golang.org/x/image/font/gofont": "font/gofont/ttfs/README"}
)

// notices maps the name of a file, with its module and version, to its text.
type notices map[string]string

// writeNotices writes the licenses and notices of everything that the program and the functions link. It covers all
// released platforms, so the file is the same whichever are built.
func writeNotices(ctx context.Context, file string) error {
	n := notices{}
	if err := n.addModules(ctx); err != nil {
		return err
	}
	if err := n.addStandardLibrary(ctx); err != nil {
		return err
	}
	if err := n.addConsole(); err != nil {
		return err
	}
	return writeFile(file, n.String())
}

// linkedPackage is the part of the output of `go list -json` that locates a package's licenses.
type linkedPackage struct {
	ImportPath string
	// Module is nil for the standard library.
	Module *struct {
		Path, Version, Dir string
		Main               bool
	}
}

func (n notices) addModules(ctx context.Context) error {
	functions, err := execute(ctx, "go", "list", "-find", "-f", `{{if eq .Name "main"}}{{.ImportPath}}{{end}}`, "./functions/...")
	if err != nil {
		return err
	}
	for system := range strings.SplitSeq(allSystems, ",") {
		if err := n.addDependencies(ctx, system, "./cmd/spillway"); err != nil {
			return err
		}
	}
	for arch := range strings.SplitSeq(allArchitectures, ",") {
		if err := n.addDependencies(ctx, "linux/"+arch, append([]string{"-tags", functionTags}, strings.Fields(functions)...)...); err != nil {
			return err
		}
	}
	return nil
}

// addDependencies adds the modules that the programs in args link on a platform.
func (n notices) addDependencies(ctx context.Context, system string, args ...string) error {
	goos, arch, _ := strings.Cut(system, "/")
	out, err := execute(ctx, "env", append([]string{"GOOS=" + goos, "GOARCH=" + arch, "CGO_ENABLED=0", "go", "list", "-deps", "-json=ImportPath,Module"}, args...)...)
	if err != nil {
		return err
	}
	for decoder := json.NewDecoder(strings.NewReader(out)); decoder.More(); {
		var p linkedPackage
		if err := decoder.Decode(&p); err != nil {
			return fmt.Errorf("go list: %w", err)
		}
		if p.Module == nil || p.Module.Main {
			continue
		}
		if err := n.addPackage(p); err != nil {
			return err
		}
	}
	return nil
}

// addPackage adds the files of each folder from the package's up to the module's root, because code that a module has
// copied keeps its own license.
func (n notices) addPackage(p linkedPackage) error {
	module := p.Module.Path + " " + p.Module.Version
	for folder := p.ImportPath; folder != p.Module.Path; folder = path.Dir(folder) {
		if _, err := n.addFolder(module, p.Module.Dir, strings.TrimPrefix(folder, p.Module.Path+"/")); err != nil {
			return err
		}
		if file, ok := otherLicenses[folder]; ok {
			if err := n.addFile(module, p.Module.Dir, file); err != nil {
				return err
			}
		}
	}
	return n.addRoot(module, p.Module.Dir)
}

func (n notices) addStandardLibrary(ctx context.Context) error {
	out, err := execute(ctx, "go", "env", "GOVERSION", "GOROOT")
	if err != nil {
		return err
	}
	goVersion, root, _ := strings.Cut(out, "\n")
	return n.addRoot("Go standard library "+goVersion, root)
}

// addRoot adds the files at the root of a module, where it must have a license.
func (n notices) addRoot(module, root string) error {
	licensed, err := n.addFolder(module, root, ".")
	if err == nil && !licensed {
		return fmt.Errorf("%s has no LICENSE or COPYING file in %s, so it cannot be distributed", module, root)
	}
	return err
}

// addFolder adds the licenses and notices in one folder of a module, and reports whether it has a license.
func (n notices) addFolder(module, root, folder string) (licensed bool, err error) {
	entries, err := os.ReadDir(filepath.Join(root, folder))
	if err != nil {
		return false, err
	}
	for _, entry := range entries {
		name := entry.Name()
		isLicense := licenseName.MatchString(name)
		if entry.IsDir() || path.Ext(name) == ".go" || !isLicense && !noticeName.MatchString(name) {
			continue
		}
		if err := n.addFile(module, root, path.Join(folder, name)); err != nil {
			return false, err
		}
		licensed = licensed || isLicense
	}
	return licensed, nil
}

func (n notices) addFile(module, root, file string) error {
	text, err := os.ReadFile(filepath.Join(root, file))
	n[module+": "+file] = string(text)
	return err
}

// addConsole adds the licenses that console/build.js writes at the top of the bundle. Reading them there needs no Node.js.
func (n notices) addConsole() error {
	bundle, err := os.ReadFile(consoleBundle)
	if err != nil {
		return err
	}
	data, err := os.ReadFile(consolePackage)
	if err != nil {
		return err
	}
	var manifest struct{ Dependencies map[string]string }
	if err := json.Unmarshal(data, &manifest); err != nil {
		return fmt.Errorf("%s: %w", consolePackage, err)
	}
	banner, _, _ := strings.Cut(string(bundle), "*/")
	banner, hasBanner := strings.CutPrefix(banner, "/*! ")
	for _, name := range slices.Sorted(maps.Keys(manifest.Dependencies)) {
		if !hasBanner || !strings.Contains(strings.ToLower(banner), name) {
			return fmt.Errorf("%s has no license for the npm package %s: add it to the banner in console/build.js", consoleBundle, name)
		}
		n[name+" "+manifest.Dependencies[name]+", in the web console"] = banner
	}
	return nil
}

// String prints each distinct text once, because dozens of modules have the same license file.
func (n notices) String() string {
	var texts []string
	names := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(n)) {
		text := strings.Trim(n[name], "\r\n")
		if names[text] == nil {
			texts = append(texts, text)
		}
		names[text] = append(names[text], name)
	}
	var out strings.Builder
	out.WriteString(noticesHeader)
	rule := strings.Repeat("=", 80)
	for _, text := range texts {
		fmt.Fprintf(&out, "\n%s\n%s\n%[1]s\n\n%[3]s\n", rule, strings.Join(names[text], "\n"), text)
	}
	return out.String()
}
