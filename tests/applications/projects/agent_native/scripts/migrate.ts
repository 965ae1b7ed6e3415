import { closeDbExec, withMigrationRuntime } from "@agent-native/core/db";
import { runFrameworkReleaseMigrations } from "@agent-native/core/server";

await withMigrationRuntime(() => runFrameworkReleaseMigrations(null, { requirePostgres: true }));
await closeDbExec();
