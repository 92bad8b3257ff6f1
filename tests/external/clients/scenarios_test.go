//go:build clients

package clients

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// scenario is a test that runs with several SDKs. The files scenarios_*_test.go define them by subject.
type scenario struct {
	name string
	run  func(*testing.T, *fixture)
	// cli is set if the scenario also applies to `spillway consume` and `spillway produce`.
	cli bool
	// smoke is set if TestScenarios_Smoke runs the scenario.
	smoke bool
}

func scenarios() []scenario {
	return slices.Concat(deliveryScenarios(), retryScenarios(), producerScenarios(), claimScenarios(), hungHandlerScenarios(),
		pollingScenarios(), outageScenarios(), healthScenarios(), stopScenarios(), endpointScenarios(), ownerScenarios(), settingScenarios())
}

// TestScenarios runs every scenario with every SDK, and then the tests that need the same builds.
func TestScenarios(t *testing.T) {
	t.Parallel()
	server := process.Build(t)
	w := buildWorkers(t)
	for _, s := range scenarios() {
		s.runWithEach(t, server, w)
	}
	t.Run("one trace", func(t *testing.T) {
		t.Parallel()
		oneTrace(t, startDeployment(t, server), [...]command{
			pythonCommand(t, "scenarios/traced.py"),
			{args: []string{"node", w.typescript + "/traced.js"}},
			{args: []string{w.goWorker, "traced"}},
		})
	})
	t.Run("FastAPI health", func(t *testing.T) {
		t.Parallel()
		fastAPIHealth(t, startDeployment(t, server))
	})
	t.Run("FastAPI example", func(t *testing.T) {
		t.Parallel()
		fastAPIExample(t, startDeployment(t, server))
	})
}

// TestScenarios_Smoke runs a few quick scenarios, including some of TestTransfers, with every SDK.
func TestScenarios_Smoke(t *testing.T) {
	t.Parallel()
	server := process.Build(t)
	w := buildWorkers(t)
	for _, s := range scenarios() {
		if s.smoke {
			s.runWithEach(t, server, w)
		}
	}
	runTransferSample(t, server, w)
}

// runWithEach starts a parallel subtest for each worker to which the scenario applies.
func (s scenario) runWithEach(t *testing.T, server string, w workers) {
	sdks := w.sdks()
	if s.cli {
		sdks = append(sdks, w.cli(server))
	}
	for _, sdk := range sdks {
		t.Run(sdk.name+"/"+s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t, newFixture(t, server, sdk))
		})
	}
}

// workers holds the programs of scenarios/.
type workers struct {
	// typescript is the folder with the compiled TypeScript workers.
	typescript            string
	goWorker              string
	python, pythonAsyncio command
}

func buildWorkers(t *testing.T) workers {
	t.Helper()
	return workers{
		typescript:    buildTypeScript(t, "scenarios/worker.ts", "scenarios/traced.ts"),
		goWorker:      process.Build(t, "-tags", "clients", "./scenarios/goworker"),
		python:        pythonCommand(t, "scenarios/worker.py"),
		pythonAsyncio: pythonCommand(t, "scenarios/worker_async.py"),
	}
}

func (w workers) sdks() []sdk {
	return []sdk{
		{"go", command{args: []string{w.goWorker}}, "*main.rejectedError: status 500"},
		{"python", w.python, "ValueError: status 500"},
		{"asyncio", w.pythonAsyncio, "ValueError: status 500"},
		{"typescript", command{args: []string{"node", w.typescript + "/worker.js"}}, "RangeError: status 500"},
	}
}

// cli returns the worker that runs the command line of the given program.
func (w workers) cli(binary string) sdk {
	return sdk{name: "cli", command: command{args: []string{w.goWorker}, env: []string{"WORKER_CLI=" + binary}, stopStatus: 130}}
}
