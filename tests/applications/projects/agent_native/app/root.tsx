export default function Root() {
  return <html lang="en" />;
}
