package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// session is one run of the local stack.
type session struct {
	options
	w io.Writer
	// root is the module's folder. outDir keeps the built programs for the next run, and tempDir is removed at the end.
	root, outDir, tempDir string
	buildEnv, isolatedEnv []string
	// emulatorPort reserves the port during the build, until the emulator takes it over.
	emulatorPort, apiPort net.Listener
	deployment
}

// run starts the stack and serves it until ctx ends, which is not an error. It then removes what it started.
func run(ctx context.Context, o options, w io.Writer) (err error) {
	if err := checkPlatform(runtime.GOOS, runtime.GOARCH); err != nil {
		return err
	}
	s := &session{options: o, w: w}
	if s.root, err = os.Getwd(); err != nil {
		return err
	}
	if s.emulatorPort, s.apiPort, err = listen(ctx, o.port); err != nil {
		return err
	}
	defer func() { _, _ = s.emulatorPort.Close(), s.apiPort.Close() }() // they may be closed already
	nodeDir, err := checkPrograms(context.WithoutCancel(ctx))           // a canceled check would look like a missing program
	if err != nil {
		return err
	}
	if s.tempDir, err = os.MkdirTemp("", "spillway-local-aws-"); err != nil {
		return err
	}
	s.outDir = filepath.Join(s.root, "out", "local-aws")
	s.emulatorURL, s.apiURL = "http://"+s.emulatorPort.Addr().String(), "http://"+s.apiPort.Addr().String()
	s.buildEnv, s.isolatedEnv = buildEnvironment(s.tempDir), isolatedEnvironment(s.emulatorURL, s.tempDir, nodeDir)
	if os.Getenv("CDK_ARGS") != "" {
		s.printf("CDK_ARGS is ignored, because it could select a real account.\n")
	}

	cancelNotice := context.AfterFunc(ctx, func() { s.printf("\nstopping\n") })
	defer cancelNotice()
	err = s.startAndServe(ctx)
	removeErr := errors.Join(os.RemoveAll(s.tempDir), os.RemoveAll(s.envFile()))
	if ctx.Err() == nil {
		return errors.Join(err, removeErr)
	}
	if removeErr == nil {
		s.printf("Stopped. The emulator and its data are removed.\n")
	}
	return removeErr
}

// startAndServe returns when ctx ends or something fails. All processes have exited by then.
func (s *session) startAndServe(ctx context.Context) error {
	began := time.Now()
	// The first failure cancels ctx, and is its cause.
	ctx, fail := context.WithCancelCause(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer fail(nil)

	for _, step := range []struct {
		title string
		run   func(context.Context) error
	}{
		{"installing the CDK and the emulator", s.install},
		{"building spillway, the functions and the CDK app", s.build},
		{"starting the emulator", func(ctx context.Context) error {
			background.Go(func() { fail(s.runEmulator(ctx)) })
			return waitForEmulator(ctx, s.emulatorURL)
		}},
		{"bootstrapping the CDK", s.bootstrap},
		{"deploying the stack " + stackName, s.deploy},
	} {
		if err := s.withProgress(ctx, step.title, step.run); err != nil {
			fail(fmt.Errorf("%s: %w", step.title, err))
			return context.Cause(ctx)
		}
	}

	server := &http.Server{Handler: gatewayProxy(s.emulatorPort.Addr().String(), s.apiID), ReadHeaderTimeout: time.Minute}
	defer func() { _ = server.Close() }()
	background.Go(func() { fail(server.Serve(s.apiPort)) })
	script := shellScript(s.deployment, filepath.Join(s.root, "bin"), filepath.Join(s.root, ".tools", "cdk", "node_modules", ".bin"))
	if err := os.WriteFile(s.envFile(), []byte(script), 0o600); err != nil {
		return err
	}
	s.printf("\nReady after %v.\n\n%s", time.Since(began).Round(time.Second), s.instructions(script))
	<-ctx.Done()
	return context.Cause(ctx)
}

// withProgress runs a step, and prints a line now and then while it lasts.
func (s *session) withProgress(ctx context.Context, title string, step func(context.Context) error) error {
	s.printf("%s\n", title)
	began, result := time.Now(), make(chan error)
	go func() { result <- step(ctx) }()
	ticker := time.NewTicker(30 * time.Second)
	defer ticker.Stop()
	for {
		select {
		case err := <-result:
			return err
		case <-ticker.C:
			s.printf("  still running after %v\n", time.Since(began).Round(time.Second))
		}
	}
}

func (s *session) install(ctx context.Context) error {
	if err := s.command(ctx, s.buildEnv, "tools/cdk"); err != nil {
		return err
	}
	return s.command(ctx, s.buildEnv, "tools/ministack")
}

// build also compiles the deployment's programs, because go has no caches in the isolated environment.
func (s *session) build(ctx context.Context) error {
	for _, args := range [][]string{
		{"build", "-o", "bin/", "./cmd/spillway"},
		{"run", "./tools/functions", "-arch", runtime.GOARCH, "-zip=false", "-starts", "0", "-out", s.functionsDir()},
		{"build", "-o", s.outDir + "/", "./infra", "./infra/deploy"},
	} {
		if err := s.command(ctx, s.buildEnv, "go", args...); err != nil {
			return err
		}
	}
	return nil
}

// runEmulator always returns an error, because the emulator should run until ctx ends.
func (s *session) runEmulator(ctx context.Context) error {
	if err := s.emulatorPort.Close(); err != nil {
		return err
	}
	err := runProcess(ctx, s.isolatedEnv, s.emulatorLog(), "tools/ministack", "serve", strconv.Itoa(s.port))
	return fmt.Errorf("the emulator stopped: %w", cmp.Or(err, errors.New("exit status 0")))
}

// bootstrap passes an empty app, which saves a synthesis.
func (s *session) bootstrap(ctx context.Context) error {
	return s.command(ctx, s.isolatedEnv, "tools/cdk", "bootstrap", "aws://"+account+"/"+region, "--app", "")
}

func (s *session) deploy(ctx context.Context) error {
	keys, err := createKeys(ctx, s.emulatorURL)
	if err != nil {
		return err
	}
	settings := maps.Clone(s.settings)
	maps.Copy(settings, map[string]string{"stack": stackName, "arch": runtime.GOARCH, "code": s.functionsDir(), "sqsKeys": keys})
	args := []string{"-bootstrap=false"}
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", key+"="+settings[key])
	}
	outputsFile := filepath.Join(s.tempDir, "outputs.json")
	args = append(args, "--", "--app", "../out/local-aws/infra", // relative to infra/, because the CDK splits the command at spaces
		"--output", filepath.Join(s.tempDir, "cdk.out"), "--outputs-file", outputsFile, "--require-approval", "never", "--progress", "events")
	// Template validation takes most of the synthesis's time, and checks rules that the emulator does not enforce.
	env := append(slices.Clone(s.isolatedEnv), "CDK_VALIDATION=false")
	if err := s.command(ctx, env, filepath.Join(s.outDir, "deploy"), args...); err != nil {
		return err
	}
	return s.readOutputs(outputsFile)
}

func (s *session) readOutputs(path string) error {
	data, err := os.ReadFile(path) // #nosec G304 -- in our temporary folder
	if err != nil {
		return err
	}
	var stacks map[string]map[string]string
	if err := json.Unmarshal(data, &stacks); err != nil {
		return fmt.Errorf("read the stack's outputs: %w", err)
	}
	outputs := stacks[stackName]
	s.apiID, s.functionURLID, s.usesTokens = idOf(outputs["ApiUrl"]), idOf(outputs["FunctionUrl"]), s.settings["auth"] == "jwt"
	if s.apiID == "" {
		return errors.New("the stack has no output ApiUrl")
	}
	return nil
}

// idOf returns the ID of an API or a function URL, which is the first label of its host, or "".
func idOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	id, _, _ := strings.Cut(u.Hostname(), ".")
	return id
}

func (s *session) command(ctx context.Context, env []string, name string, args ...string) error {
	return runProcess(ctx, env, filepath.Join(s.tempDir, "step.log"), name, args...)
}

func (s *session) functionsDir() string { return filepath.Join(s.outDir, "functions") }
func (s *session) emulatorLog() string  { return filepath.Join(s.tempDir, "emulator.log") }

// envFile is named after the port, so that several stacks can run at once.
func (s *session) envFile() string { return filepath.Join(s.outDir, strconv.Itoa(s.port)+".env") }

func (s *session) printf(format string, args ...any) {
	_, _ = fmt.Fprintf(s.w, format, args...) // the terminal may be closed
}
