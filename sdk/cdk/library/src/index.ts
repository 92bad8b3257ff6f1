export * from './deployment';
export * from './event-source';
export * from './job-queue';
export * from './right';
export * from './settings.generated';
export * from './subscription';
export * from './topic';
