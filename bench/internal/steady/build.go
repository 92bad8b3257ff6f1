package steady

import (
	"context"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const fileblob = "internal/store/blob/fileblob/"

// division divides values in some of the server's source files.
type division struct {
	// files is a pattern, relative to the root of the source.
	files string
	// values are expressions, such as "time.Hour", or the names of constants that the files declare.
	values []string
	// except names the constants whose declarations stay as they are.
	except []string
	by     int
}

// divisions lists what an accelerated server changes. The periods of background work shrink, while everything that limits
// how long an operation may take stays as it is: claim and commit timeouts, leases, and the tolerated clock skew.
func divisions(speedup int) []division {
	const grace, age, slack = "queue.GracePeriod", "queue.CompactAge", "queue.ClockSlack"
	return []division{
		{
			files: "internal/background/compact/*.go", values: []string{grace, age, slack, "time.Minute", "time.Hour", "3 * turnTime", "busyInterval"},
			except: []string{"leaseTTL", "maxErrorDelay", "exportTime"}, by: speedup,
		},
		// A run of the compactor is limited to 20 accelerated minutes, and begins no step in the second half of them.
		{files: "internal/background/compact/compact.go", values: []string{"stepTime"}, by: max(1, speedup/60)},
		{files: "internal/background/background.go", values: []string{"CompactInterval", "SweepInterval"}, by: speedup},
		{files: "internal/core/segment/*.go", values: []string{age, slack, "queue.PageTTL"}, by: speedup},
		{files: "internal/store/meta/record/garbage.go", values: []string{grace}, by: speedup},
		{files: "internal/admin/topics/*.go", values: []string{"firstRetentionDelay", "queue.MinRetention"}, by: speedup},
		{files: "internal/features/reroute/spent.go", values: []string{"passGrid", slack}, by: speedup},
		{files: "internal/transport/sqsapi/*.go", values: []string{"KeepDeleted"}, by: speedup},
		{files: "internal/store/meta/boltmeta/store.go", values: []string{"15 * time.Minute"}, by: speedup}, // ReclaimAfter
		{files: fileblob + "*.go", values: []string{"reclaimDelay", "firstPoll", "pollInterval"}, by: speedup},
		smallerPacks(speedup),
	}
}

// smallerPacks shrinks packs until they span as much of the queue's traffic as they really would, because an accelerated hour
// holds less data.
func smallerPacks(speedup int) division {
	return division{files: fileblob + "*.go", values: []string{"defaultPackBytes"}, by: max(1, speedup*modeledQueueRate/queueRate)}
}

// Build compiles the accelerated server from the repository at source, and writes it to program. Both paths are absolute.
// It changes no source file, because the compiler reads the changed ones from an overlay. The server for a floor keeps its
// periods, so its background work does not begin during a run.
func Build(ctx context.Context, source, program string, speedup int, floor bool) error {
	all := divisions(speedup)
	if floor {
		all = []division{smallerPacks(speedup)}
	}
	changed, err := divide(source, all)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "spillway-overlay-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	replace := make(map[string]string)
	for path, text := range changed {
		replace[path] = filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(replace[path], text, 0o600); err != nil {
			return err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	overlayFile := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlayFile, overlay, 0o600); err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-overlay", overlayFile, "-o", program, "./cmd/spillway") // #nosec G204 -- paths from flags
	build.Dir = source
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the accelerated server: %w\n%s", err, out)
	}
	return nil
}

// divide returns the new content of the files that the divisions change, by path. It fails if a value is not found, because
// a renamed constant would otherwise silently keep its size.
func divide(source string, all []division) (map[string][]byte, error) {
	changed := make(map[string][]byte)
	for _, d := range all {
		paths, err := filepath.Glob(filepath.Join(source, d.files))
		if err != nil {
			return nil, err
		}
		found := make(map[string]bool)
		for _, path := range paths {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			text := changed[path]
			if text == nil {
				if text, err = os.ReadFile(path); err != nil {
					return nil, err
				}
			}
			divided, err := d.apply(text, found)
			if err != nil {
				return nil, fmt.Errorf("parse %s: %w", path, err)
			}
			if len(divided) != len(text) {
				changed[path] = divided
			}
		}
		for _, name := range slices.Concat(d.values, d.except) {
			if !found[name] {
				return nil, fmt.Errorf("%s is not in %s: update the list of divisions in package steady", name, filepath.Join(source, d.files))
			}
		}
	}
	return changed, nil
}

// apply returns a source file with the division applied, and records which values and exceptions it has found.
func (d *division) apply(text []byte, found map[string]bool) ([]byte, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "", text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	offset := files.File(file.Pos()).Offset
	var out []byte
	copied := 0
	replace := func(name string, value ast.Node) {
		from, to := offset(value.Pos()), offset(value.End())
		out = fmt.Appendf(out, "%s((%s) / %d)", text[copied:from], text[from:to], d.by)
		copied, found[name] = to, true
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.ValueSpec:
			switch name := n.Names[0].Name; {
			case slices.Contains(d.except, name):
				found[name] = true
				return false
			case slices.Contains(d.values, name) && len(n.Values) == 1:
				replace(name, n.Values[0])
				return false
			}
		case *ast.SelectorExpr, *ast.BinaryExpr:
			if expr := string(text[offset(n.Pos()):offset(n.End())]); slices.Contains(d.values, expr) {
				replace(expr, n)
				return false
			}
		}
		return true
	})
	return append(out, text[copied:]...), nil
}
