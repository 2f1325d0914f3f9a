import { db } from '../src/db.js'
