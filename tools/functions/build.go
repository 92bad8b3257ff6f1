package main

import (
	"archive/zip"
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

type options struct {
	// Root is the module's directory, and Out is the output directory.
	Root, Out string
	// Arch is a GOARCH.
	Arch  string
	Names []string
	// Version is the version whose manual the functions link to. It is empty for a checkout.
	Version string
	// Zip selects whether to write an archive of each function.
	Zip bool
	// Starts is how many times to start each function. The report flags a fastest start above SlowStart.
	Starts    int
	SlowStart time.Duration
}

func build(ctx context.Context, o options, w io.Writer) error {
	native, err := os.MkdirTemp("", "spillway-functions-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(native) }()

	if _, err := io.WriteString(w, "function        binary bytes      zip bytes  start\n"); err != nil {
		return err
	}
	var errs []error
	for _, name := range o.Names {
		row, err := buildOne(ctx, o, name, native)
		if err == nil || row != "" {
			_, failed := fmt.Fprintf(w, "%-12s %s\n", name, row)
			err = errors.Join(err, failed)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// buildOne builds, packs and starts one function, and returns its row of the report.
func buildOne(ctx context.Context, o options, name, native string) (row string, err error) {
	file, archive := filepath.Join(o.Out, name, "bootstrap"), filepath.Join(o.Out, name+".zip")
	// Remove a stale archive, which would otherwise remain if this build writes none.
	if err := os.Remove(archive); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	if err := compile(ctx, o, name, o.Arch, file); err != nil {
		return "", err
	}
	binary, err := os.Stat(file)
	if err != nil {
		return "", err
	}
	if !o.Zip {
		start, err := startTime(ctx, o, name, file, native)
		return fmt.Sprintf("%15d %14s  %s", binary.Size(), "-", start), err
	}
	if err := pack(file, archive); err != nil {
		return "", err
	}
	zipped, err := os.Stat(archive)
	if err != nil {
		return "", err
	}
	start, err := startTime(ctx, o, name, file, native)
	return fmt.Sprintf("%15d %14d  %s", binary.Size(), zipped.Size(), start), err
}

// sourceOf returns the directory of the current module or of one that it requires.
func sourceOf(ctx context.Context, module string) (string, error) {
	var problem strings.Builder
	cmd := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module)
	cmd.Stderr = &problem
	dir, err := cmd.Output()
	if err != nil || len(dir) < 2 {
		return "", fmt.Errorf("the source of %s was not found (go get %[1]s adds it to a module): %w\n%s", module, err, &problem)
	}
	return strings.TrimSpace(string(dir)), nil
}

// tags exclude code that no function uses: the SDK's credential chain, the Go 1.x runtime's RPC, and
// HTTP/2, which the runtime API, DynamoDB and S3 do not use.
//
// tools/release/notices.go repeats these tags, to list the licenses of what the functions link.
const tags = "lambda.norpc,nethttpomithttp2,nocredentialchain"

// compile builds one function. Trimmed paths and no VCS stamp make the build reproducible, so that a deployment
// replaces only the functions that changed.
func compile(ctx context.Context, o options, name, arch, file string) error {
	abs, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	ldflags := "-s -w"
	if o.Version != "" {
		ldflags += " -X github.com/spillway-mq/spillway/internal/lib/manual.linkedVersion=" + o.Version
	}
	args := []string{"build", "-buildvcs=false", "-mod=readonly", "-trimpath", "-tags", tags, "-ldflags", ldflags, "-o", abs}
	cmd := exec.CommandContext(ctx, "go", append(args, "./functions/"+name)...)
	cmd.Dir = o.Root
	cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH="+arch, "CGO_ENABLED=0", "GOWORK=off")
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build functions/%s: %w\n%s", name, err, output)
	}
	// The CDK preserves the file mode and Lambda runs the file as another user, so override the umask.
	return os.Chmod(abs, 0o755) // #nosec G302 -- a program that all may run
}

// pack writes a reproducible zip that contains file.
func pack(file, archive string) (err error) {
	in, err := os.Open(file)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	out, err := os.Create(archive)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	z := zip.NewWriter(out)
	z.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) { return flate.NewWriter(w, flate.BestCompression) })
	header := &zip.FileHeader{Name: filepath.Base(file), Method: zip.Deflate, Modified: time.Date(1980, 1, 1, 0, 0, 0, 0, time.UTC)}
	header.SetMode(0o755)
	entry, err := z.CreateHeader(header)
	if err != nil {
		return err
	}
	if _, err := io.Copy(entry, in); err != nil {
		return err
	}
	return z.Close()
}

// startTime measures the start time of the function, or of a native build of it, and formats the result.
func startTime(ctx context.Context, o options, name, file, native string) (string, error) {
	if o.Starts == 0 {
		return "not measured", nil
	}
	note := ""
	if o.Arch != runtime.GOARCH {
		file = filepath.Join(native, name)
		if err := compile(ctx, o, name, runtime.GOARCH, file); err != nil {
			return "", err
		}
		note = ", as " + runtime.GOARCH
	}
	best, err := fastestStart(ctx, file, o.Starts)
	if err != nil {
		return "failed", fmt.Errorf("start %s: %w", name, err)
	}
	if best > o.SlowStart {
		note += fmt.Sprintf(" (slow: more than %v)", o.SlowStart)
	}
	return fmt.Sprintf("%.1f ms%s", best.Seconds()*1000, note), nil
}
