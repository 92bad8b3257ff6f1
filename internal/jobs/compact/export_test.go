package compact

// StepTime is the time that a run leaves unused before its deadline.
const StepTime = stepTime
