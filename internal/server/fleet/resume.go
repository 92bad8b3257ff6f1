package fleet

import "context"

// ResumeCopy is bucketowner.Gate.ResumeDeliveries on the storage, which may be in use. A database without a bucket never holds back
// its deliveries.
//
// Errors are those of Open and of the stores.
func ResumeCopy(ctx context.Context, storage Storage) (resumed bool, _ error) {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRepair})
	if err != nil {
		return false, err
	}
	defer stores.Close()
	if stores.Owner == nil {
		return false, nil
	}
	return stores.gate().ResumeDeliveries(ctx)
}
