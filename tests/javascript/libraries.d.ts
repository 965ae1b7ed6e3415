// The libraries of the tests' agents. The check does not install them, so their members have any type.
declare module '@a2a-js/*';
declare module '@modelcontextprotocol/*';
declare module '@prisma/*';
declare module 'express';
declare module 'libsql';
declare module 'nodemailer';
declare module 'pg';
declare module '*/generated/client.mts';
