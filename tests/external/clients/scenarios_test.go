//go:build clients

package clients

import (
	"slices"
	"testing"
)

// scenario is a test that runs with several SDKs. The files scenarios_*_test.go define them by subject.
type scenario struct {
	name string
	run  func(*testing.T, *fixture)
	// cli is set if the scenario also applies to `spillway consume` and `spillway produce`.
	cli bool
}

func scenarios() []scenario {
	return slices.Concat(deliveryScenarios(), retryScenarios(), producerScenarios(), claimScenarios(), hungHandlerScenarios(),
		pollingScenarios(), outageScenarios(), healthScenarios(), stopScenarios(), endpointScenarios(), ownerScenarios(), settingScenarios())
}

// runScenarios runs every scenario with each worker, and every scenario of transfers with one size and mode.
func runScenarios(t *testing.T, server string, workers ...sdk) {
	runWithEach(t, server, workers, scenarios(), (*testing.T).Parallel)
	for _, s := range transferScenarios() {
		s.runWithEach(t, server, workers, s.cases()[:1])
	}
}

// runWithEach starts a subtest for each worker and scenario, which first calls parallel.
func runWithEach(t *testing.T, server string, workers []sdk, scenarios []scenario, parallel func(*testing.T)) {
	for _, w := range workers {
		for _, s := range scenarios {
			if w.isCLI() && !s.cli {
				continue
			}
			t.Run(w.name+"/"+s.name, func(t *testing.T) {
				parallel(t)
				s.run(t, newFixture(t, server, w))
			})
		}
	}
}

// TestGoSDK runs the scenarios with pkg/client and the command line, which have their other tests in their own packages.
func TestGoSDK(t *testing.T) {
	t.Parallel()
	server := buildServer(t)
	runScenarios(t, server, goWorkers(t, server)...)
}

func TestOneTraceThroughAllSDKs(t *testing.T) {
	t.Parallel()
	oneTrace(t, startDeployment(t, buildServer(t)), [...]command{
		pythonCommand(t, "scenarios/traced.py"),
		{args: []string{"node", buildTypeScriptSDK(t) + "/traced.js"}},
		{args: []string{buildGoWorker(t), "traced"}},
	})
}

// allWorkers builds the programs of scenarios/. The first uses the Go SDK.
func allWorkers(t *testing.T, server string) []sdk {
	t.Helper()
	return append(slices.Concat(goWorkers(t, server), pythonWorkers(t)), typeScriptWorker(t))
}

// goWorkers returns the worker of the Go SDK, and the one that runs the command line of the given program.
func goWorkers(t *testing.T, server string) []sdk {
	t.Helper()
	args := []string{buildGoWorker(t)}
	return []sdk{
		{"go", command{args: args}, "*main.rejectedError: status 500"},
		{name: "cli", command: command{args: args, env: []string{"WORKER_CLI=" + server}, stopStatus: 130}},
	}
}

func pythonWorkers(t *testing.T) []sdk {
	t.Helper()
	return []sdk{
		{"python", pythonCommand(t, "scenarios/worker.py"), "ValueError: status 500"},
		{"asyncio", pythonCommand(t, "scenarios/worker_async.py"), "ValueError: status 500"},
	}
}

func typeScriptWorker(t *testing.T) sdk {
	t.Helper()
	return sdk{"typescript", command{args: []string{"node", buildTypeScriptSDK(t) + "/worker.js"}}, "RangeError: status 500"}
}
