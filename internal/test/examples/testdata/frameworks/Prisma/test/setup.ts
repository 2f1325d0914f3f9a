import { prisma } from '../src/db.js'
