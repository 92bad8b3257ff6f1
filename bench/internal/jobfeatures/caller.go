package jobfeatures

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// CallerCommand is the subcommand of bench that runs ServeCaller.
const CallerCommand = "caller"

// The operations of a request.
const (
	// opSubmit submits File Count times, and returns the IDs.
	opSubmit = "submit"
	// opStatus and opCancel return the state of each job.
	opStatus = "status"
	opCancel = "cancel"
	// opResult reads the result of each job, or with Transfer saves it as File, and returns its size.
	opResult = "result"
	// opWork handles Count jobs, one at a time. Each reports Progress Reports times, and has File as its result. It returns nothing.
	opWork = "work"
	// opWait waits for all results at once, and returns their sizes.
	opWait = "wait"
)

// A caller is a process that uses one interface. It reads a request from each line of its input, and prints a reply.
type (
	request struct {
		Op    string   `json:"op"`
		URL   string   `json:"url"`
		Queue string   `json:"queue"`
		IDs   []string `json:"ids"`
		Count int      `json:"count"`
		File  string   `json:"file"`
		// Transfer passes File to the interface as a file. Otherwise the caller reads it into memory first.
		Transfer bool `json:"transfer"`
		// Bare makes the TypeScript caller save a result with only node:http and a checksum, which is the floor of its SDK.
		Bare     bool   `json:"bare"`
		Reports  int    `json:"reports"`
		Progress string `json:"progress"`
	}
	reply struct {
		Values []string `json:"values"`
		// CPU is the seconds that the caller and its children have spent on the request.
		CPU float64 `json:"cpu"`
	}
)

// jobAPI is one of the interfaces that Go can call. Its methods are the operations, for one job unless they are work.
type jobAPI interface {
	submit(ctx context.Context, body []byte) (string, error)
	status(ctx context.Context, id string) (string, error)
	cancel(ctx context.Context, id string) (string, error)
	result(ctx context.Context, id string) (string, error)
	work(ctx context.Context, result []byte) error
}

// ServeCaller is the caller for the named interface. spillway is the program of the command line.
func ServeCaller(ctx context.Context, name, spillway string, in io.Reader, out io.Writer) error {
	open := map[string]func(context.Context, *request) (jobAPI, error){
		viaHTTP: newHTTPOpener(),
		viaGo:   newSDKOpener(),
		viaCLI:  func(_ context.Context, r *request) (jobAPI, error) { return commandLine{r, spillway}, nil },
	}[name]
	if open == nil {
		return fmt.Errorf("there is no caller %q", name)
	}
	for requests := json.NewDecoder(in); requests.More(); {
		var r request
		if err := requests.Decode(&r); err != nil {
			return err
		}
		before := usedCPU()
		api, err := open(ctx, &r)
		if err != nil {
			return err
		}
		values, err := perform(ctx, api, &r)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(reply{values, (usedCPU() - before).Seconds()}); err != nil {
			return err
		}
	}
	return nil
}

func perform(ctx context.Context, api jobAPI, r *request) (_ []string, err error) {
	var body []byte
	if r.File != "" && !r.Transfer {
		if body, err = os.ReadFile(r.File); err != nil {
			return nil, err
		}
	}
	call := api.result
	switch r.Op {
	case opWork:
		return nil, api.work(ctx, body)
	case opSubmit:
		r.IDs = make([]string, r.Count)
		call = func(ctx context.Context, _ string) (string, error) { return api.submit(ctx, body) }
	case opStatus:
		call = api.status
	case opCancel:
		call = api.cancel
	}
	values, errs := make([]string, len(r.IDs)), make([]error, len(r.IDs))
	var waits sync.WaitGroup
	for i, id := range r.IDs {
		one := func() { values[i], errs[i] = call(ctx, id) }
		if r.Op == opWait {
			waits.Go(one)
		} else {
			one()
		}
	}
	waits.Wait()
	return values, errors.Join(errs...)
}

// usedCPU includes the children that have ended.
func usedCPU() (sum time.Duration) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var usage syscall.Rusage
		_ = syscall.Getrusage(who, &usage) // it fails only for invalid arguments
		sum += time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	return sum
}

// save stores a result as the request asks, and returns its size.
func (r *request) save(write func(io.Writer) error) (string, error) {
	if !r.Transfer {
		var result bytes.Buffer
		err := write(&result)
		return strconv.Itoa(result.Len()), err
	}
	file, err := os.Create(r.File)
	if err != nil {
		return "", err
	}
	return r.savedSize(errors.Join(write(file), file.Close()))
}

func (r *request) savedSize(saveErr error) (string, error) {
	if saveErr != nil {
		return "", saveErr
	}
	info, err := os.Stat(r.File)
	if err != nil {
		return "", err
	}
	return strconv.FormatInt(info.Size(), 10), nil
}
