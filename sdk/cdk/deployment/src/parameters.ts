// Chooses and validates the values of the template's parameters. CloudFormation never sees their constraints.
import { Token } from 'aws-cdk-lib';
import { REGIONS_WITHOUT_FUNCTION_URLS, SKIP_REGION_CHECK, toParameters } from './parameters.generated';
import { SpillwaySettings } from './settings.generated';
import { Evaluator, Parameter, Template } from './template';

/** Returns a value for each parameter that has a default. It throws one error that lists all invalid values. */
export function parameterValues(template: Template, settings: SpillwaySettings): Record<string, string> {
  const given = toParameters(settings);
  const values: Record<string, string> = {};
  const problems: string[] = [];
  for (const [name, parameter] of Object.entries(template.Parameters)) {
    const value = given[name] ?? parameter.Default;
    if (value === undefined) {
      continue;
    }
    values[name] = value;
    const rule = brokenConstraint(name, parameter, value);
    if (rule !== undefined) {
      problems.push(`${name} ${rule}, not ${JSON.stringify(value)}`);
    }
  }
  problems.push(...brokenRules(template, values), ...conflicts(values));
  if (problems.length > 0) {
    throw new Error(problems.join('; '));
  }
  return values;
}

function brokenConstraint(name: string, parameter: Parameter, value: string): string | undefined {
  const { AllowedValues: allowed, AllowedPattern: pattern, MinValue: min, ConstraintDescription: description } = parameter;
  if (Token.isUnresolved(value)) {
    return undefined;
  }
  if (allowed !== undefined && !allowed.includes(value)) {
    return name === 'arch'
      ? `must be ${allowed.join(' or ')}, because this build of the package has the functions for no other architecture`
      : (description ?? `must be one of ${allowed.filter((item) => item !== '').join(', ')}`);
  }
  if (pattern !== undefined && !new RegExp(`^(?:${pattern})$`).test(value)) {
    return description ?? `(${parameter.Description}) must match ${pattern}`;
  }
  if (min !== undefined && !(Number(value) >= min)) {
    return `must be at least ${min}`;
  }
  return undefined;
}

function brokenRules(template: Template, values: Record<string, string>): Set<string> {
  const evaluator = new Evaluator(template, values);
  return new Set(
    Object.values(template.Rules)
      .filter((rule) => rule.RuleCondition === undefined || evaluator.holds(rule.RuleCondition))
      .flatMap((rule) => rule.Assertions)
      .filter((assertion) => !evaluator.holds(assertion.Assert))
      .map((assertion) => assertion.AssertDescription),
  );
}

/** Returns what the Go construct rejects and a template cannot express. */
function conflicts(values: Record<string, string>): string[] {
  const problems: string[] = [];
  if (values.auth !== 'jwt' && (values.jwtIssuer !== '' || values.jwtAudience !== '')) {
    problems.push('jwtIssuer and jwtAudience require auth=jwt');
  }
  if (Number(values.oldestMessageAge) < 60) {
    problems.push(`oldestMessageAge must be at least a minute, not ${values.oldestMessageAge}s`);
  }
  for (const name of ['functionMemory', 'fanOutMemory']) {
    if (values.maxMemory !== '' && Number(values[name]) > Number(values.maxMemory)) {
      problems.push(`${name} must be at most maxMemory (${values.maxMemory}), not ${values[name]}`);
    }
  }
  return problems;
}

/** Throws an error if a stack with function URLs would be deployed to a region that has none. */
export function checkFunctionUrlRegion(stackRegion: string): void {
  // The CDK's command line sets the variable to the region in which it deploys a stack that names none.
  const region = Token.isUnresolved(stackRegion) ? process.env.CDK_DEFAULT_REGION : stackRegion;
  const skip = /^(1|t|true)$/i.test(process.env[SKIP_REGION_CHECK] ?? '');
  if (!skip && region !== undefined && REGIONS_WITHOUT_FUNCTION_URLS.includes(region)) {
    throw new Error(
      `region ${region} has no Lambda function URLs, which the lean preset uses by default: set functionUrls to false to use only ` +
        `API Gateway, which bills each request. If AWS has since added them there, set the environment variable ${SKIP_REGION_CHECK}=true`,
    );
  }
}
