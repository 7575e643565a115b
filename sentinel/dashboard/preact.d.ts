// For tsc: what the type-checked modules use of /preact.js, which the sentinel serves from third-party/htm.
export function html(strings: TemplateStringsArray, ...values: unknown[]): unknown;
