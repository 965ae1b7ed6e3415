// The twin of library.py.
import { nanoid } from 'nanoid';

export const newId = () => nanoid();
