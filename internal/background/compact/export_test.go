package compact

// StepTime is the time that a run leaves unused before its deadline.
const StepTime = stepTime

// PhaseDone is the phase in the saved position of a complete orphan sweep.
const PhaseDone = phaseDone
